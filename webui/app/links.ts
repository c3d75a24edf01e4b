// The pages of the objects that problems, tasks and events name.

import { href } from "./router";

/** objectPage returns the page that shows an object, by its kind in the API, or undefined if there is none. */
export function objectPage(kind: string | undefined, name: string | undefined): string | undefined {
  switch (kind) {
    case "volume":
    case "node":
    case "target":
    case "service":
    case "share":
    case "filesystem":
      return name ? href(`${kind}s`, name) : `/${kind}s`;
    case "host":
      return name ? href("hosts", "host", name) : "/hosts";
    case "backup":
      return "/backups";
    case "fence":
      return "/fencing";
    case "receiver":
      return "/settings/notifications";
    case "schedule":
      return "/settings/schedules";
    case "credential":
      return "/settings/credentials";
    case "lockspace":
      return "/filesystems";
    default:
      return undefined;
  }
}
