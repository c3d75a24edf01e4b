// The actions on highly available services.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Field, Values } from "./action";
import { args, define, del, type Flags, post, type Step } from "./define";
import {
  choices,
  encryptField,
  type Named,
  nameField,
  nodesWith,
  optionalReplicasField,
  reasonField,
  sizeField,
} from "./fields";
import { checkPath, cut, parseNetwork, words } from "./parse";
import { exclusive, volumesWithUse } from "./usage";
import { createVolumeStep } from "./volumes";

const addressField: Field = {
  name: "ip",
  label: "Floating IP address",
  kind: "text",
  placeholder: "192.0.2.50/24",
  help: "Clients connect to this unused address, which moves with the service.",
  check: (text) =>
    parseNetwork(text) ? undefined : "Enter an IP address with its prefix length, such as 192.0.2.50/24.",
};

const nodesField: Field = {
  name: "only",
  label: "Run only on",
  kind: "multi",
  advanced: true,
  source: nodesWith("host"),
  help: "Every node with the host role may run the service unless you select some.",
};

const mkfsField: Field = {
  name: "mkfs",
  label: "Filesystem for an empty volume",
  kind: "select",
  initial: "ext4",
  advanced: true,
  options: choices(["ext4", "xfs"]),
};

/** addServiceStep returns the step that adds a service, with the resources in the order and with the names of clusteradm. */
function addServiceStep(
  v: Values,
  volume: string,
  directory: string,
  flags: Flags,
  program?: api.ServiceResource,
): Step {
  const resources: api.ServiceResource[] = [];
  if (v.ip) resources.push({ type: "ip", name: `ip-${v.ip.replace(/[/:]/g, "-")}`, params: { address: v.ip } });
  if (volume) resources.push({ type: "fs", name: "fs", params: { directory, volume, mkfs: v.mkfs } });
  if (program)
    resources.push(
      resources.some((r) => r.name === program.name) ? { ...program, name: `${program.name}-2` } : program,
    );
  return {
    args: args("service add", [v.name], { volume, mkfs: v.mkfs, fs: directory, ip: v.ip, ...flags, nodes: v.only }),
    request: post<api.ServiceAdd>(apiPath.services, { name: v.name, resources, nodes: words(v.only), request_id: "" }),
  };
}

/** createDatabase creates a volume and a service that runs MariaDB or MySQL on it. */
export function createDatabase(replicas?: number): Action {
  const action = define({
    title: "Create a highly available database",
    label: "Create database",
    description:
      "If the database's node fails, another node takes over without losing an acknowledged transaction. " +
      "Each node needs the database server, open-iscsi and multipath-tools, and the server's own systemd unit must be disabled.",
    role: "admin",
    fields: [
      { ...nameField("db"), help: "The service and its volume get this name." },
      {
        name: "server",
        label: "Server",
        kind: "select",
        initial: "mariadb",
        options: [
          { value: "mariadb", label: "MariaDB" },
          { value: "mysql", label: "MySQL" },
        ],
      },
      { ...sizeField, placeholder: "20G", when: (v) => !v.existing },
      { ...addressField, required: true },
      { ...optionalReplicasField(replicas), when: (v) => !v.existing },
      { ...encryptField, when: (v) => !v.existing },
      {
        name: "existing",
        label: "The volume exists already",
        kind: "checkbox",
        help: "Select this if an earlier attempt has created the volume.",
      },
      {
        name: "directory",
        label: "Mount on",
        kind: "text",
        advanced: true,
        placeholder: "/srv/NAME",
        check: checkPath,
      },
      mkfsField,
      nodesField,
    ],
    steps(v) {
      const directory = v.directory || `/srv/${v.name}`;
      const params = { datadir: `${directory.replace(/\/$/, "")}/mysql`, "bind-address": cut(v.ip, "/")[0] };
      const service = addServiceStep(
        v,
        v.name,
        directory,
        { [v.server]: true },
        { type: v.server, name: v.server, params },
      );
      const ifExists = 'choose another name, or select "The volume exists already" to continue an earlier attempt';
      if (v.existing) return service;
      const check = post(apiPath.serviceCheck, service.request.body);
      return [
        { ...createVolumeStep(v.name, v), ifExists },
        { ...service, check },
      ];
    },
    outcome: (v) => `Database ${v.name} is starting. It will accept connections at ${cut(v.ip, "/")[0]}.`,
  });
  return exclusive((v) => ({ volume: !!v.existing && v.name }), "choose another name", action);
}

/** createService creates a service from a systemd unit or an init script, an address and a volume. */
export function createService(): Action {
  const program = (v: Values): api.ServiceResource | undefined => {
    if (v.unit) return { type: "ocf:blockhouse:systemd", name: v.unit, params: { unit: v.unit } };
    return v.script
      ? { type: "script", name: v.script.slice(v.script.lastIndexOf("/") + 1), params: { path: v.script } }
      : undefined;
  };
  const action = define({
    title: "Create a service",
    label: "Create service",
    description: "A service runs on one node at a time, and fails over if that node is lost.",
    role: "admin",
    fields: [
      nameField("web"),
      {
        name: "kind",
        label: "Program",
        kind: "select",
        initial: "systemd",
        options: [
          { value: "systemd", label: "A systemd unit" },
          { value: "script", label: "An init script" },
          { value: "none", label: "None" },
        ],
        check: (text, v) =>
          text === "none" && !v.ip && !v.volume ? "A service needs a program, an address or a volume." : undefined,
      },
      {
        name: "unit",
        label: "Unit",
        kind: "text",
        required: true,
        placeholder: "nginx",
        help: "The unit must not be enabled at boot.",
        when: (v) => v.kind === "systemd",
      },
      {
        name: "script",
        label: "Script",
        kind: "text",
        required: true,
        placeholder: "/opt/app/init",
        check: checkPath,
        when: (v) => v.kind === "script",
      },
      addressField,
      {
        name: "volume",
        label: "Volume",
        kind: "select",
        options: [{ value: "", label: "None" }],
        source: volumesWithUse,
      },
      {
        name: "directory",
        label: "Mount on",
        kind: "text",
        required: true,
        placeholder: "/srv/web",
        check: checkPath,
        when: (v) => v.volume !== "",
      },
      { ...mkfsField, when: (v) => v.volume !== "" },
      nodesField,
    ],
    steps: (v) => addServiceStep(v, v.volume, v.directory, { systemd: v.unit, script: v.script }, program(v)),
    outcome: (v) => `Service ${v.name} is starting.`,
  });
  return exclusive((v) => ({ volume: v.volume }), "choose another volume", action);
}

/** editService changes where a service may run and how it recovers. */
export function editService(service: api.Service): Action {
  const old = {
    nodes: service.policy?.prefer ? "" : (service.nodes ?? []).join(","),
    recovery: service.policy?.recovery || "restart",
  };
  return define({
    title: `Placement and recovery of service ${service.name}`,
    label: "Edit policy",
    description: "The service keeps running, but it moves if its node is no longer allowed.",
    role: "admin",
    fields: [
      {
        ...nodesField,
        kind: "text",
        source: undefined,
        advanced: false,
        initial: old.nodes,
        placeholder: "Any node",
        help: "Enter the nodes in order of preference, separated by commas.",
      },
      {
        name: "failback",
        label: "Move back when a more preferred node returns",
        kind: "checkbox",
        initial: service.failback ? "on" : "",
      },
      {
        name: "recovery",
        label: "After a failed health check",
        kind: "select",
        initial: old.recovery,
        options: [
          { value: "restart", label: "Restart it, and move it if that fails" },
          { value: "relocate", label: "Move it to another node" },
          { value: "restart-disable", label: "Restart it, and disable it if that fails" },
          { value: "disable", label: "Disable it" },
        ],
      },
    ],
    steps(v) {
      const nodes = words(v.only);
      const changed = nodes.join(",") !== old.nodes;
      return {
        args: args("service edit", [service.name], {
          nodes: changed && [nodes.join(",")],
          [`failback=${!!v.failback}`]: true,
          recovery: v.recovery,
        }),
        request: post<api.ServiceEdit>(apiPath.servicesByNameEdit(service.name), {
          nodes: changed ? nodes : undefined,
          failback: !!v.failback,
          policy: { recovery: v.recovery },
          request_id: "",
        }),
      };
    },
    outcome: () => `The policy of service ${service.name} was saved.`,
  });
}

function change(
  service: Named,
  verb: string,
  body: api.ServiceChange,
  texts: [label: string, description: string, state: string],
  flags: Flags = {},
): Action {
  const [label, description, state] = texts;
  return define({
    title: `${label} service ${service.name}`,
    label,
    description,
    role: "operator",
    danger: body.disabled || body.restart,
    steps: () => ({
      args: args(`service ${verb}`, [service.name], flags),
      request: post(apiPath.servicesByName(service.name), body),
    }),
    outcome: () => `Service ${service.name} is ${state}.`,
  });
}

/** startService starts a stopped service. */
export function startService(service: Named): Action {
  return change(service, "start", { disabled: false }, [
    "Start",
    "This also clears the record of the nodes on which the service has failed.",
    "starting",
  ]);
}

/** stopService stops a service and keeps it stopped. */
export function stopService(service: Named): Action {
  return change(service, "stop", { disabled: true }, [
    "Stop",
    "The service stays stopped until you start it.",
    "stopping",
  ]);
}

/** restartService restarts a service on its node. */
export function restartService(service: Named): Action {
  return change(service, "restart", { restart: true }, [
    "Restart",
    "The service stops, and starts again on the same node.",
    "restarting",
  ]);
}

/** freezeService freezes a service, or unfreezes a frozen one. */
export function freezeService(service: Named & { frozen?: boolean }): Action {
  if (service.frozen) {
    return change(
      service,
      "freeze",
      { frozen: false },
      ["Unfreeze", "The cluster manages the service again.", "no longer frozen"],
      { off: true },
    );
  }
  return change(service, "freeze", { frozen: true }, [
    "Freeze",
    "The cluster ignores failed checks, and does not start, stop or move the service, even if its node is lost.",
    "frozen",
  ]);
}

/** moveService moves a service to another node. */
export function moveService(service: api.Service): Action {
  return define({
    title: `Move service ${service.name}`,
    label: "Move",
    description: "The service stops, and starts on the other node. The move does not create a placement constraint.",
    role: "operator",
    fields: [
      { name: "node", label: "Node", kind: "select", required: true, source: nodesWith("host", [service.node ?? ""]) },
    ],
    steps: (v) => ({
      args: args("service move", [service.name, v.node]),
      request: post<api.ServiceChange>(apiPath.servicesByName(service.name), { to: v.node }),
    }),
    outcome: (v) => `Service ${service.name} is moving to ${v.node}.`,
  });
}

/** removeService removes a stopped service. */
export function removeService(service: Named): Action {
  return define({
    title: `Remove service ${service.name}`,
    label: "Remove",
    description: "The service must be stopped. Its volumes keep their data.",
    role: "admin",
    danger: true,
    confirm: { word: service.name, warning: "The definition of the service is lost." },
    steps: () => ({ args: args("service remove", [service.name]), request: del(apiPath.servicesByName(service.name)) }),
    outcome: () => `Service ${service.name} was removed.`,
  });
}

/** releaseService confirms manually that a service no longer runs on its lost node. */
export function releaseService(service: api.Service): Action {
  const node = service.node || service.last || "";
  return define({
    title: `Confirm that service ${service.name} is not running on ${node}`,
    label: "Release",
    description: "The service can then start on another node.",
    role: "admin",
    subject: {
      path: apiPath.servicesByName(service.name),
      same: (now: api.Service) => now.run === service.run,
      change: `service ${service.name} has been started again`,
    },
    danger: true,
    fields: [reasonField("How did you verify it?", "The node is powered off")],
    confirm: { word: node, warning: "Two running instances of a service corrupt its data, so check the node first." },
    steps: (v) => ({
      args: args("service release", [service.name], { confirm: node, reason: v.reason }),
      request: post<api.ServiceRelease>(apiPath.servicesByNameRelease(service.name), {
        confirm: v.confirm,
        reason: v.reason,
      }),
    }),
    outcome: () => `Service ${service.name} can start on another node.`,
  });
}

/** lockServices prevents all services from starting, or allows them to start again. */
export function lockServices(locked: boolean): Action {
  return define({
    title: locked ? "Lock all services" : "Unlock all services",
    label: locked ? "Lock services" : "Unlock services",
    description: locked
      ? "Running services keep running, but no service starts or fails over until you unlock them."
      : "Services can start and fail over again.",
    role: "operator",
    steps: () => ({
      args: args(locked ? "service lock" : "service unlock"),
      request: post<api.ServiceLock>(apiPath.serviceLock, { locked }),
    }),
    outcome: () => (locked ? "Services are locked." : "Services are unlocked."),
  });
}
