// The color scheme. It follows the system unless the user has chosen one in this browser.

import { Store } from "./store";

/** Theme is a choice of colors. */
export type Theme = "system" | "light" | "dark";

const key = "blockhouse.theme";
const systemDark = matchMedia("(prefers-color-scheme: dark)");

/** colors changes whenever the effective colors may have changed, so that charts can repaint. */
export const colors = new Store(0);

/** setTheme applies and remembers a theme. */
export function setTheme(theme: Theme): void {
  document.documentElement.dataset.theme = theme;
  colors.set(colors.value + 1);
  try {
    localStorage.setItem(key, theme);
  } catch {
    // The browser blocks storage, so the choice lasts until the next reload.
  }
}

/** startTheme applies the remembered theme. */
export function startTheme(): void {
  systemDark.addEventListener("change", () => colors.set(colors.value + 1));
  try {
    document.documentElement.dataset.theme = localStorage.getItem(key) ?? "system";
  } catch {
    // The browser blocks storage, so the system's colors apply.
  }
}
