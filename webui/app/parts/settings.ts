// The part with the settings pages.

// This import keeps all code of the first screen in one file. See tools/ui/build.
import "first-screen";

export { SettingsPage } from "../pages/settings";
