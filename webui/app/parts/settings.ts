// The part with the settings pages.

// This import keeps all code of the first screen in one file. See tools/ui/build.
import "../main";

export { SettingsPage } from "../pages/settings";
