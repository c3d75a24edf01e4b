// The pages of the console, in the order of the navigation.

import type { ComponentType } from "preact";
import type { IconName } from "./components/icon";
import { Page } from "./components/layout";
import { OverviewPage } from "./pages/overview";
import { ProblemsPage } from "./pages/problems";
import { Part, WithPart } from "./parts/load";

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

const pages = new Part(() => import("./parts/pages"));
const settings = new Part(() => import("./parts/settings"));

/** onDemand returns a route whose page is the export of a part with the given name. */
function onDemand<Name extends string>(
  part: Part<Record<NoInfer<Name>, Route["page"]>>,
  name: Name,
  route: Omit<Route, "page">,
): Route {
  const page: Route["page"] = ({ path }) => (
    <WithPart part={part} what="This page" frame={(text) => <Page title={route.label}>{text}</Page>}>
      {({ [name]: Content }: Record<string, Route["page"]>) => <Content path={path} />}
    </WithPart>
  );
  return { ...route, page };
}

/** routes lists all pages. */
export const routes: Route[] = [
  { path: "", label: "Overview", icon: "overview", page: OverviewPage },
  { path: "problems", label: "Problems", icon: "warn", hidden: true, page: ProblemsPage },
  onDemand(pages, "VolumesPage", { path: "volumes", label: "Volumes", icon: "volume", group: "Storage" }),
  onDemand(pages, "SnapshotsPage", { path: "snapshots", label: "Snapshots", icon: "snapshot", group: "Storage" }),
  onDemand(pages, "BackupsPage", { path: "backups", label: "Backups", icon: "backup", group: "Storage" }),
  onDemand(pages, "TargetsPage", { path: "targets", label: "Targets", icon: "target", group: "Storage" }),
  onDemand(pages, "HostsPage", { path: "hosts", label: "Hosts", icon: "host", group: "Storage" }),
  onDemand(pages, "FilesystemsPage", {
    path: "filesystems",
    label: "Filesystems",
    icon: "filesystem",
    group: "Storage",
  }),
  onDemand(pages, "SharesPage", { path: "shares", label: "Shares", icon: "share", group: "Storage" }),
  onDemand(pages, "NodesPage", { path: "nodes", label: "Nodes", icon: "node", group: "Cluster" }),
  onDemand(pages, "ServicesPage", { path: "services", label: "Services", icon: "service", group: "Cluster" }),
  onDemand(pages, "FencingPage", { path: "fencing", label: "Fencing", icon: "fence", group: "Cluster" }),
  onDemand(pages, "TasksPage", { path: "tasks", label: "Tasks", icon: "task", group: "System" }),
  onDemand(pages, "EventsPage", { path: "events", label: "Events and audit", icon: "event", group: "System" }),
  onDemand(settings, "SettingsPage", { path: "settings", label: "Settings", icon: "settings", group: "System" }),
];
