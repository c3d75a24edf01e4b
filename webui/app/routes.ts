// The pages of the console, in the order of the navigation.

import type { ComponentType } from "preact";
import type { IconName } from "./components/icon";
import { VolumesPage } from "./pages/volumes";

/** Route is one entry of the navigation, with all pages below its path. */
export interface Route {
  /** path is the first segment of the URL. */
  path: string;
  label: string;
  icon: IconName;
  /** group is the heading in the navigation. Routes of one group must be adjacent. */
  group?: "Storage" | "Cluster" | "System";
  /** page receives the unescaped segments after the first, such as ["db"] for /volumes/db. */
  page: ComponentType<{ path: string[] }>;
}

/** routes lists all pages. */
export const routes: Route[] = [
  { path: "volumes", label: "Volumes", icon: "volume", group: "Storage", page: VolumesPage },
];
