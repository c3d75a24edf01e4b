// The actions on shared GFS2 filesystems.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Field, Subject } from "./action";
import { args, define, del, post } from "./define";
import { type Named, nameField, nodesWith, replicasOr, sizeField } from "./fields";
import { checkPath, parseSize, sizeText, words } from "./parse";
import { volumesWithUse } from "./usage";

/** sameFilesystem compares the device, whose path has the WWID of the volume. It is empty without a volume. */
function sameFilesystem({ name, device }: api.ManagedFilesystem): Subject {
  return {
    path: apiPath.managedFilesystemsByName(name),
    same: (now: api.ManagedFilesystem) => !now.device || now.device === device,
    change: `filesystem ${name} has got another volume`,
  };
}

const mountFields: Field[] = [
  {
    name: "mount",
    label: "Mount on",
    kind: "text",
    required: true,
    placeholder: "/srv/shared",
    help: "The directory must be empty or missing.",
    check: checkPath,
  },
  {
    name: "hosts",
    label: "Nodes",
    kind: "multi",
    source: nodesWith("host"),
    help: "All of these nodes mount the filesystem unless you select some.",
  },
  { name: "options", label: "Mount options", kind: "text", advanced: true, initial: "noatime" },
];

/** createFilesystem creates a GFS2 filesystem and mounts it on the hosts. */
export function createFilesystem(): Action {
  return define({
    title: "Create a shared filesystem",
    label: "Create filesystem",
    description:
      "The cluster creates a volume, formats it as GFS2, and keeps it mounted on the nodes. " +
      "Each node needs open-iscsi, multipath-tools and the gfs2 kernel module.",
    role: "admin",
    fields: [nameField("shared"), sizeField, ...mountFields, replicasOr("The cluster's default")],
    steps: (v) => ({
      args: args("fs create", [v.name], {
        size: v.size,
        mount: v.mount,
        hosts: v.hosts,
        replicas: v.replicas,
        options: v.options !== "noatime" && [v.options],
      }),
      request: post<api.FilesystemCreate>(apiPath.managedFilesystems, {
        name: v.name,
        size: parseSize(v.size),
        mount: v.mount,
        mount_options: v.options,
        hosts: words(v.hosts),
        replicas: Number(v.replicas),
      }),
    }),
    outcome: (v) => `Filesystem ${v.name} is being formatted and mounted.`,
  });
}

/** adoptFilesystem turns the GFS2 filesystem on a clone, a restored backup or another volume into a managed one. */
export function adoptFilesystem(): Action {
  return define({
    title: "Adopt an existing filesystem",
    label: "Adopt filesystem",
    description:
      "The cluster gives the GFS2 filesystem on the volume its own lock table, and keeps it mounted. The files stay.",
    role: "admin",
    fields: [{ name: "name", label: "Volume", kind: "select", required: true, source: volumesWithUse }, ...mountFields],
    steps: (v) => ({
      args: args("fs adopt", [v.name], {
        mount: v.mount,
        hosts: v.hosts,
        options: v.options !== "noatime" && [v.options],
      }),
      request: post<api.FilesystemAdopt>(apiPath.managedFilesystemsByNameAdopt(v.name), {
        mount: v.mount,
        mount_options: v.options,
        hosts: words(v.hosts),
      }),
    }),
    outcome: (v) => `Filesystem ${v.name} is being adopted and mounted.`,
  });
}

/** resumeFilesystem puts a filesystem back into service without a check. */
export function resumeFilesystem({ name }: Named): Action {
  return define({
    title: `Put filesystem ${name} back into service`,
    label: "Resume",
    description: "Use this only if you have fixed the cause without fsck-gfs.",
    role: "admin",
    danger: true,
    confirm: { word: name, warning: "If the error is still there, it crashes the hosts that mount the filesystem." },
    steps: () => ({
      args: args("fs resume", [name]),
      request: post<api.FilesystemResume>(apiPath.filesystemResume, { name }),
    }),
    outcome: () => `Filesystem ${name} is in service again.`,
  });
}

/** growFilesystem grows a mounted filesystem and its volume. */
export function growFilesystem(fs: api.ManagedFilesystem): Action {
  return define({
    title: `Grow filesystem ${fs.name}`,
    label: "Grow",
    description: "The filesystem stays mounted while it grows. GFS2 cannot shrink.",
    role: "operator",
    subject: sameFilesystem(fs),
    fields: [{ ...sizeField, label: "New size", initial: sizeText(fs.volume_size) }],
    steps: (v) => ({
      args: args("fs grow", [fs.name], { size: v.size }),
      request: post<api.FilesystemGrow>(apiPath.managedFilesystemsByNameGrow(fs.name), { size: parseSize(v.size) }),
    }),
    outcome: (v) => `Filesystem ${fs.name} is ${parseSize(v.size) === fs.volume_size ? "not resized" : "growing"}.`,
  });
}

/** mountFilesystem mounts a filesystem on another node, or again on a node that has unmounted it. */
export function mountFilesystem(fs: api.ManagedFilesystem): Action {
  const mounted = (fs.hosts ?? []).filter((h) => h.state === "mounted").map((h) => h.node);
  return define({
    title: `Mount filesystem ${fs.name} on a node`,
    label: "Mount on a node",
    description:
      "The node mounts the filesystem now and after every boot. The cluster adds a journal if the node needs one.",
    role: "admin",
    fields: [{ name: "node", label: "Node", kind: "select", required: true, source: nodesWith("host", mounted) }],
    steps: (v) => ({
      args: args("fs host add", [fs.name, v.node]),
      request: post<api.FilesystemHostChange>(apiPath.managedFilesystemsByNameHosts(fs.name), { add: v.node }),
    }),
    outcome: (v) => `Node ${v.node} is mounting filesystem ${fs.name}.`,
  });
}

/** unmountFilesystem unmounts a filesystem on a node permanently. */
export function unmountFilesystem(fs: Named, node: string): Action {
  return define({
    title: `Unmount filesystem ${fs.name} on ${node}`,
    label: "Unmount",
    description:
      `Node ${node} leaves the filesystem's host list, so it will not mount the filesystem after a reboot. ` +
      'To add the node again, choose "Mount on a node". ' +
      "The unmount is never forced, so stop the processes that use the filesystem first.",
    role: "admin",
    danger: true,
    steps: () => ({
      args: args("fs host remove", [fs.name, node]),
      request: post<api.FilesystemHostChange>(apiPath.managedFilesystemsByNameHosts(fs.name), { remove: node }),
    }),
    outcome: () => `Node ${node} is unmounting filesystem ${fs.name}.`,
  });
}

/** unmountPolls is how many seconds removeFilesystem waits for the unmounts. */
const unmountPolls = 60;

/** removeFilesystem unmounts a filesystem on all hosts and then deletes it. */
export function removeFilesystem(fs: api.ManagedFilesystem): Action {
  const path = apiPath.managedFilesystemsByName(fs.name);
  return {
    title: `Remove filesystem ${fs.name}`,
    label: "Remove",
    description: "Every node unmounts the filesystem first. Nothing is deleted while a node still uses it.",
    role: "admin",
    subject: sameFilesystem(fs),
    danger: true,
    fields: fs.logical_volume ? [] : [{ name: "keep", label: "Keep the volume and its data", kind: "checkbox" }],
    confirm: {
      word: fs.name,
      warning: fs.logical_volume
        ? `The logical volume ${fs.logical_volume} keeps its files.`
        : "The volume is deleted with all files, unless you keep it.",
    },
    commands: (v) => [args("fs remove", [fs.name], { "keep-volume": !!v.keep })],
    async run(v, send) {
      let now = await send<api.ManagedFilesystem>(
        post<api.FilesystemRetire>(`${path}/retire`, { keep_volume: !!v.keep }),
      );
      // If a host does not finish, the server refuses the deletion and names the host.
      for (let i = 0; i < unmountPolls && now.hosts?.length; i++) {
        await new Promise((resolve) => setTimeout(resolve, 1000));
        now = await send<api.ManagedFilesystem>({ method: "GET", path });
      }
      await send(del(path));
      return { message: `Filesystem ${fs.name} was removed.` };
    },
  };
}
