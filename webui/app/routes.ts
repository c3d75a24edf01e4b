// The pages of the console, in the order of the navigation.

import type { ComponentType } from "preact";
import type { IconName } from "./components/icon";
import { EventsPage } from "./pages/events";
import { FencingPage } from "./pages/fencing";
import { FilesystemsPage } from "./pages/filesystems";
import { HostsPage } from "./pages/hosts";
import { NodesPage } from "./pages/nodes";
import { OverviewPage } from "./pages/overview";
import { ProblemsPage } from "./pages/problems";
import { ServicesPage } from "./pages/services";
import { SettingsPage } from "./pages/settings";
import { TargetsPage } from "./pages/targets";
import { TasksPage } from "./pages/tasks";
import { VolumesPage } from "./pages/volumes";

/** Route is one entry of the navigation, with all pages below its path. */
export interface Route {
  /** path is the first segment of the URL. */
  path: string;
  label: string;
  icon: IconName;
  /** group is the heading in the navigation. Routes of one group must be adjacent. */
  group?: "Storage" | "Cluster" | "System";
  /** hidden leaves the route out of the navigation. */
  hidden?: boolean;
  /** page receives the unescaped segments after the first, such as ["db"] for /volumes/db. */
  page: ComponentType<{ path: string[] }>;
}

/** routes lists all pages. */
export const routes: Route[] = [
  { path: "", label: "Overview", icon: "overview", page: OverviewPage },
  { path: "problems", label: "Problems", icon: "warn", hidden: true, page: ProblemsPage },
  { path: "volumes", label: "Volumes", icon: "volume", group: "Storage", page: VolumesPage },
  { path: "targets", label: "Targets", icon: "target", group: "Storage", page: TargetsPage },
  { path: "hosts", label: "Hosts", icon: "host", group: "Storage", page: HostsPage },
  { path: "filesystems", label: "Filesystems", icon: "filesystem", group: "Storage", page: FilesystemsPage },
  { path: "nodes", label: "Nodes", icon: "node", group: "Cluster", page: NodesPage },
  { path: "services", label: "Services", icon: "service", group: "Cluster", page: ServicesPage },
  { path: "fencing", label: "Fencing", icon: "fence", group: "Cluster", page: FencingPage },
  { path: "tasks", label: "Tasks", icon: "task", group: "System", page: TasksPage },
  { path: "events", label: "Events and audit", icon: "event", group: "System", page: EventsPage },
  { path: "settings", label: "Settings", icon: "settings", group: "System", page: SettingsPage },
];
