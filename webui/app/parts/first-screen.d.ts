// tools/ui/build resolves this name to main.tsx. A part imports it only to direct the bundler, and uses nothing of it.
declare module "first-screen";
