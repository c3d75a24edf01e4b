// The pages of the objects that problems, tasks and events name.

import type { Action } from "./api.gen";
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

/** commandPages has the label and the page for commands that only show something, or that a page offers. */
const commandPages: Record<string, ((args: string[]) => [label: string, page: string | undefined]) | undefined> = {
  "backup job show": () => ["Show the jobs", "/backups"],
  "backup list": ([repository]) => ["Show the backups", href("backups", repository)],
  "cluster self-heal": () => ["Open self-healing", "/settings/self-healing"],
  "erasure list": () => ["Review the erasures", "/tasks"],
  "erasure resume": () => ["Review the erasures", "/tasks"],
  "fence device add": () => ["Open the fence devices", "/fencing/devices"],
  "fence history": () => ["Show the fences", "/fencing/history"],
  "fence list": () => ["Show the fences", "/fencing"],
  "host set": ([host]) => ["Open the host", objectPage("host", host)],
  "node capacity": () => ["Show the nodes", "/nodes"],
  "node list": () => ["Show the nodes", "/nodes"],
  "node show": ([node]) => ["Open the node", objectPage("node", node)],
  "schedule show": () => ["Show the schedules", "/settings/schedules"],
  "service show": ([service]) => ["Open the service", objectPage("service", service)],
  "session list": () => ["Show the sessions", "/hosts/sessions"],
  "share show": ([share]) => ["Open the share", objectPage("share", share)],
  "site show": () => ["Show the recovery", "/backups"],
  "snapshot list": ([volume]) => ["Open the volume", objectPage("volume", volume)],
  "snapshot show": ([volume, name]) => ["Open the snapshot", href("snapshots", volume, name)],
  "target show": ([target]) => ["Open the target", objectPage("target", target)],
  "task list": () => ["Show the tasks", "/tasks"],
  "upgrade run": () => ["Open the upgrade", "/settings/upgrade"],
  "upgrade status": () => ["Open the upgrade", "/settings/upgrade"],
  "volume list": () => ["Show the volumes", "/volumes"],
  "volume recover": () => ["Show the unused replicas", "/volumes?view=lost"],
  "volume show": ([volume]) => ["Open the volume", objectPage("volume", volume)],
  "volume status": ([volume]) => ["Open the volume", objectPage("volume", volume)],
  "volume wait": ([volume]) => ["Open the volume", objectPage("volume", volume)],
  "web status": () => ["Show the consoles", "/settings/certificate"],
};

/** commandLink returns the link that takes the place of a suggested command, or undefined if there is none. */
export function commandLink(advice: Action | undefined): { label: string; href: string } | undefined {
  const [label, page] = (advice && commandPages[advice.name]?.(advice.args ?? [])) ?? [];
  return label && page ? { label, href: page } : undefined;
}
