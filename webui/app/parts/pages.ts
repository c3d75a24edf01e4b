// The part with the pages and the forms that the first screen does not need.

// This import keeps all code of the first screen in one file. See tools/ui/build.
import "first-screen";

export * from "../actions";
export { BackupsPage } from "../pages/backups";
export { EventsPage } from "../pages/events";
export { FencingPage } from "../pages/fencing";
export { FilesystemsPage } from "../pages/filesystems";
export { HostsPage } from "../pages/hosts";
export { NodesPage } from "../pages/nodes";
export { ServicesPage } from "../pages/services";
export { SharesPage } from "../pages/shares";
export { SnapshotsPage } from "../pages/snapshots";
export { TargetsPage } from "../pages/targets";
export { TasksPage } from "../pages/tasks";
export { VolumesPage } from "../pages/volumes";
