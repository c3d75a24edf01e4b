// Describes the requests of the audit log in words.

import type { AuditEntry, Routes } from "../api.gen";

type Body = Record<string, unknown>;

/** Wording is a text in which {1} is the first variable of the path and {name} is a field of the body. */
type Wording = string | ((body: Body) => string | undefined);

function onOrOff(field: string, on: string, off: string): Wording {
  return (body) => (body[field] === true ? on : body[field] === false ? off : undefined);
}

function serviceChange(body: Body): string {
  const changes: Record<string, string | undefined> = {
    "disabled=true": "Stop",
    "disabled=false": "Start",
    "frozen=true": "Freeze",
    "frozen=false": "Unfreeze",
    "restart=true": "Restart",
  };
  if (Object.keys(body).join() === "to") return "Move service {1} to {to}";
  const fields = Object.entries(body).map((field) => field.join("="));
  return `${changes[fields.join()] ?? "Change"} service {1}`;
}

function hostChange({ add, remove }: Body): string | undefined {
  if (!add === !remove) return undefined;
  return add ? "Mount filesystem {1} on {add}" : "Unmount filesystem {1} on {remove}";
}

const wordings: Partial<Record<keyof Routes, Wording>> = {
  "POST /v1/volumes": "Create volume {name}",
  "DELETE /v1/volumes/{name}": "Delete volume {1}",
  "POST /v1/volumes/{name}/resize": "Resize volume {1}",
  "POST /v1/volumes/{name}/rename": "Rename volume {1}",
  "POST /v1/volumes/{name}/handover": "Hand over volume {1}",
  "POST /v1/volumes/{name}/force": "Force-promote a replica of volume {1}",
  "POST /v1/volumes/{name}/replicas": "Add or move a replica of volume {1}",
  "DELETE /v1/volumes/{name}/replicas/{node}": "Remove the replica of volume {1} on {2}",
  "POST /v1/deleted-volumes/{name}/undelete": "Undelete volume {1}",
  "DELETE /v1/deleted-volumes/{name}": "Erase deleted volume {1}",
  "POST /v1/snapshots": "Take snapshot {name}",
  "DELETE /v1/snapshots/{volume}/{name}": "Remove a snapshot of volume {1}",
  "POST /v1/snapshots/{volume}/{name}/rollback": "Roll back volume {1}",
  "DELETE /v1/volumes/{name}/rollback": "Abort the rollback of volume {1}",
  "POST /v1/backup-repositories/{name}/backups": "Back up volume {volume}",
  "POST /v1/backup-repositories/{name}/backups/{id}/restore": "Restore backup {2} into volume {volume}",
  "POST /v1/backup-repositories/{name}/backups/{id}/remove": "Delete backup {2}",
  "POST /v1/backup-repositories/{name}/backups/{id}/restore-in-place": "Restore backup {2} in place of volume {volume}",
  "POST /v1/backup-repositories/{name}": "Edit repository {1}",
  "POST /v1/schedules/{name}": "Edit schedule {1}",
  "POST /v1/receivers/{name}": "Edit receiver {1}",
  "POST /v1/defaults": "Set the defaults for new volumes",
  "POST /v1/erasures/resume": "Resume automatic erasure",
  "DELETE /v1/lost-volumes/{name}": "Erase the set-aside replica {1}",
  "POST /v1/recovery/{name}": "Recover volume {1} from a spare copy",
  "POST /v1/targets": "Create a target",
  "DELETE /v1/targets/{iqn}": "Delete target {1}",
  "POST /v1/luns": "Create a LUN",
  "DELETE /v1/luns/{iqn}/{n}": "Delete LUN {2} of target {1}",
  "POST /v1/disks": "Attach volume {volume}",
  "DELETE /v1/disks/{volume}/{host}": "Detach volume {1}",
  "POST /v1/hosts": "Create a token for host {name}",
  "DELETE /v1/hosts/{name}": "Remove host {1}",
  "POST /v1/nodes/{name}/drain": onOrOff("on", "Drain node {1}", "Undrain node {1}"),
  "POST /v1/nodes/{name}/standby": onOrOff("on", "Put node {1} in standby", "Take node {1} out of standby"),
  "POST /v1/nodes/{name}/evacuation": "Evacuate node {1}",
  "POST /v1/nodes/{name}/replace": "Replace node {1}",
  "DELETE /v1/nodes/{name}": "Remove node {1}",
  "POST /v1/tokens": "Create a join token",
  "POST /v1/fence/run": "Fence node {node}",
  "POST /v1/fence/ack": "Confirm that node {node} was reset",
  "POST /v1/fence/unfence": "Unfence node {node}",
  "POST /v1/services": "Create service {name}",
  "POST /v1/services/{name}": serviceChange,
  "POST /v1/services/{name}/edit": "Edit service {1}",
  "POST /v1/services/{name}/release": "Release service {1}",
  "DELETE /v1/services/{name}": "Remove service {1}",
  "POST /v1/service-check": "Check the definition of service {name}",
  "POST /v1/service-lock": onOrOff("locked", "Lock all services", "Unlock all services"),
  "POST /v1/shares": "Create share {name}",
  "POST /v1/shares/{name}": "Edit share {1}",
  "DELETE /v1/shares/{name}": "Remove share {1}",
  "POST /v1/share-users": "Create share user {name}",
  "POST /v1/share-users/{name}": "Edit share user {1}",
  "DELETE /v1/share-users/{name}": "Remove share user {1}",
  "POST /v1/share-groups": "Create share group {name}",
  "DELETE /v1/share-groups/{name}": "Remove share group {1}",
  "POST /v1/managed-filesystems": "Create filesystem {name}",
  "POST /v1/managed-filesystems/{name}/adopt": "Adopt filesystem {1}",
  "POST /v1/managed-filesystems/{name}/grow": "Grow filesystem {1}",
  "POST /v1/managed-filesystems/{name}/hosts": hostChange,
  "POST /v1/managed-filesystems/{name}/retire": "Start to remove filesystem {1}",
  "DELETE /v1/managed-filesystems/{name}": "Remove filesystem {1}",
  "POST /v1/web/links": "Create a link to the console",
  "DELETE /v1/users/{name}": "Remove user {1}",
};

const patterns = Object.entries(wordings).map(([route, wording]) => ({
  pattern: new RegExp(`^${route.replace(/{\w+}/g, "([^/?]+)")}(?:\\?|$)`),
  wording,
}));

/** fill replaces the variables of a text. It returns undefined if one of them has no value. */
function fill(text: string, values: Body): string | undefined {
  let complete = true;
  const filled = text.replace(/{(\w+)}/g, (_, name) => {
    complete &&= typeof values[name] === "string" && values[name] !== "";
    return String(values[name]);
  });
  return complete ? filled : undefined;
}

/** describeRequest returns what an entry has requested, or undefined if there is no exact description. */
export function describeRequest({ method, path, request }: Pick<AuditEntry, "method" | "path" | "request">) {
  for (const { pattern, wording } of patterns) {
    const match = pattern.exec(`${method} ${path}`);
    if (!match) continue;
    try {
      const body: Body = JSON.parse(request || "{}");
      const text = typeof wording === "string" ? wording : wording(body);
      return text && fill(text, { ...body, ...match.map((part) => decodeURIComponent(part)) });
    } catch {
      // The log cuts off a long body, and also records malformed requests.
      return undefined;
    }
  }
  return undefined;
}
