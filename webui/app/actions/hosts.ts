// The actions on hosts, their disks and credentials.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import { type Action, type Field, type Output, quote, type Values } from "./action";
import { newKeyRequest } from "./csr";
import { args, type Definition, define, del, post, type Step } from "./define";
import { choices, encryptField, type Named, namesOf, optionalReplicasField, sizeField, volumesExcept } from "./fields";
import { hostSteps } from "./hoststeps";
import { checkLongDuration, checkPath, isInitiatorName, parseDuration, parseNetwork, words } from "./parse";
import { allowStep, createLUNStep, createTargetStep } from "./targets";
import { volumesWithUse } from "./usage";
import { createVolumeStep, integrityField } from "./volumes";

/** tokenStep returns the step that creates a host's token. defineWithKey fills in its csr. */
function tokenStep(name: string, volumes: string[]): Step {
  return {
    args: args("host token create", [name, `${name}.token`], { volume: volumes }),
    request: post<api.HostCreate>(apiPath.hosts, { name, csr: "", volumes: volumes.length > 0 ? volumes : undefined }),
  };
}

/** defineWithKey is like define, but generates the key for a tokenStep and adds it to the returned token. */
function defineWithKey<R>(d: Definition<R>): Action {
  const action = define(d);
  return {
    ...action,
    run: (values, send) =>
      action.run(values, async (request) => {
        const body = request.body as { csr?: string } | undefined;
        if (body?.csr !== "") return send(request);
        const { csr, key } = await newKeyRequest();
        return { ...(await send<object>({ ...request, body: { ...body, csr } })), key } as never;
      }),
  };
}

function tokenOutput(name: string, token: unknown): Output {
  return {
    label: `Copy this token to ${name}, and keep it secret`,
    text: `${JSON.stringify(token, null, 2)}\n`,
    filename: `${name}.token`,
    unique: true,
  };
}

const hostField: Field = {
  name: "host",
  label: "Host",
  kind: "text",
  required: true,
  placeholder: "web1",
  help: "Choose any short name for a new host.",
  check: (text) =>
    /^[a-z\d][a-z\d.-]*$/i.test(text)
      ? undefined
      : "Use only letters, digits, dots and hyphens, and begin with a letter or a digit.",
};

/** DiskMethod is the way in which a host attaches its disk. */
export type DiskMethod = "token" | "script" | "target";

/** DiskContext is what giveDisk needs to know about the cluster, and what the user has already chosen. */
export interface DiskContext {
  hosts: api.Host[];
  /** replicas is the number that the form preselects. */
  replicas: number;
  nodes?: string[];
  volumes?: Pick<api.Volume, "name" | "uuid" | "luns">[];
  services?: Pick<api.Service, "name" | "resources">[];
  disks?: Pick<api.Disk, "volume" | "host" | "target">[];
  volume?: string;
  host?: string;
  initiator?: string;
}

/** diskVolume returns the name of the volume in the values of giveDisk. */
export function diskVolume(v: Values): string {
  return (v.existing ? v.volume : v.name || `${v.host ?? "HOST"}-data`).trim();
}

/** ownTarget returns the short name of the target that the method "target" creates. */
function ownTarget(v: Values): string {
  return diskVolume(v).toLowerCase().replaceAll("_", "-");
}

/**
 * checkUnused returns who else uses a volume. Two hosts that write to one disk corrupt its filesystem.
 * created has the IQN of the target that an earlier attempt of the form has created, by its short name.
 */
function checkUnused(
  context: DiskContext,
  method: DiskMethod,
  v: Values,
  created?: Map<string, string>,
): string | undefined {
  const volume = context.volumes?.find(({ name }) => name === v.volume);
  // A stopped service has no disk, but it could not start again.
  const isVolume = (name?: string) => !!name && (name === v.volume || name === volume?.uuid);
  const service = context.services?.find((s) => s.resources?.some((r) => isVolume(r.params?.volume)));
  if (service) return `The volume belongs to service ${service.name}. Choose another volume.`;
  const disks = context.disks?.filter((d) => d.volume === v.volume) ?? [];
  const other = disks.find((d) => d.host !== v.host || method === "target");
  if (other) return `The volume is attached to host ${other.host}. Detach it there first.`;
  const allowed = context.hosts.filter((h) => h.volumes?.includes(v.volume)).map((h) => h.name);
  if (allowed.length > 0 && (method === "target" || !allowed.includes(v.host)) && disks.length === 0)
    return `Host ${allowed[0]} may attach the volume. Change the allowed volumes of that host first, or remove the host.`;
  const own = (iqn: string) => disks.some((d) => d.target === iqn) || iqn === created?.get(ownTarget(v));
  const target = volume?.luns?.map((lun) => lun.slice(0, lun.lastIndexOf("/"))).find((iqn) => !own(iqn));
  return target && `The volume is a LUN of ${target}. To share it on purpose, allow the initiator on that target.`;
}

function diskFields(context: DiskContext, method: DiskMethod, created?: Map<string, string>): Field[] {
  const isNew = (v: Values) => !v.existing;
  return [
    {
      ...hostField,
      initial: context.host,
      source: namesOf(apiPath.hosts),
      check: (text, v) =>
        method === "token" && context.nodes?.includes(text)
          ? `${text} is a node, which needs no token. Create a volume, and run clusteradm disk attach on ${text}.`
          : hostField.check?.(text, v),
    },
    { name: "existing", label: "Use an existing volume", kind: "checkbox", initial: context.volume ? "on" : "" },
    {
      name: "volume",
      label: "Volume",
      kind: "select",
      required: true,
      initial: context.volume,
      source: volumesWithUse,
      check: (_, v) => checkUnused(context, method, v, created),
      when: (v) => !isNew(v),
    },
    { ...sizeField, when: isNew },
    { name: "name", label: "Volume name", kind: "text", placeholder: "HOST-data", when: isNew },
    { ...optionalReplicasField(context.replicas), when: isNew },
    { ...integrityField, when: isNew },
    { ...encryptField, when: isNew },
  ];
}

function volumeSteps(v: Values): Step[] {
  const ifExists = 'enter another volume name, or select "Use an existing volume"';
  return v.existing ? [] : [{ ...createVolumeStep(diskVolume(v), v), ifExists }];
}

const diskTexts = { title: "Give a host a disk", label: "Create disk" };
const installLine = `# On RHEL: dnf install -y iscsi-initiator-utils device-mapper-multipath && mpathconf --enable --with_multipathd y
apt-get install -y open-iscsi multipath-tools`;

function diskByToken(context: DiskContext): Action {
  // A new token would invalidate the one that the host uses.
  const withToken = (name: string) =>
    context.hosts.find((h) => h.name === name && ["valid", "expiring"].includes(h.credential?.state ?? ""));
  return defineWithKey<Partial<api.HostToken> | undefined>({
    ...diskTexts,
    description: "The host gets a token, logs in to every replica, and follows replicas that move.",
    role: "admin",
    fields: [
      ...diskFields(context, "token"),
      {
        name: "mount",
        label: "Mount on",
        kind: "text",
        initial: "/srv/data",
        help: "Each disk of a host needs a directory of its own. Leave the field empty for a raw block device.",
        check: checkPath,
      },
      {
        name: "mkfs",
        label: "Filesystem for an empty disk",
        kind: "select",
        initial: "ext4",
        advanced: true,
        options: [...choices(["ext4", "xfs"]), { value: "", label: "None: the volume has a filesystem" }],
        when: (v) => v.mount.trim() !== "",
      },
    ],
    steps(v) {
      const volume = diskVolume(v);
      const known = context.hosts.find((h) => h.name === v.host);
      const steps = volumeSteps(v);
      if (known?.restricted) {
        steps.push({
          args: args("host set", [v.host], { "add-volume": volume }),
          request: post<api.HostSet>(apiPath.hostsByName(v.host), { add_volumes: [volume] }),
        });
      }
      // A restricted host keeps its volumes. Any other token is limited to the disks that the host needs.
      const attached = context.disks?.filter((d) => known && d.host === v.host).map((d) => d.volume) ?? [];
      const volumes = known?.restricted ? [] : [...new Set([...attached, volume])];
      return withToken(v.host) ? steps : [...steps, tokenStep(v.host, volumes)];
    },
    outcome(v, token) {
      const isNew = !!token?.key;
      const attach = args("disk attach", [diskVolume(v)], {
        token: isNew && `${v.host}.token`,
        mount: v.mount,
        mkfs: v.mkfs,
      });
      const command = {
        label: `Run these commands as root on ${v.host}`,
        text: `${installLine}\nclusteradm ${attach.map(quote).join(" ")}`,
      };
      const kept = isNew ? "" : ` It keeps its token. If that token is lost, choose Replace token on the host's page.`;
      return {
        message: `Host ${v.host} may attach volume ${diskVolume(v)}.${kept}`,
        outputs: isNew ? [tokenOutput(v.host, token), command] : [command],
      };
    },
  });
}

function diskByScript(context: DiskContext): Action {
  return define<api.DiskGrant>({
    ...diskTexts,
    description:
      "You get a script that configures open-iscsi and multipath-tools. Run a new script after a replica has moved.",
    role: "operator",
    fields: diskFields(context, "script"),
    steps: (v) => [
      ...volumeSteps(v),
      {
        args: args("disk attach", [diskVolume(v)], { print: v.host }),
        request: post<api.DiskAttach>(apiPath.disks, { volume: diskVolume(v), host: v.host }),
      },
    ],
    outcome(v, grant) {
      const filename = `attach-${diskVolume(v)}.sh`;
      return {
        message: `Volume ${diskVolume(v)} is reserved for host ${v.host}.`,
        outputs: [
          { label: `Copy this script to ${v.host}. It contains the CHAP secret`, text: grant.script ?? "", filename },
          { label: `Run these commands as root on ${v.host}`, text: `${installLine}\nsh ${quote(filename)}` },
        ],
      };
    },
  });
}

function diskByTarget(context: DiskContext): Action {
  const created = new Map<string, string>();
  // The cluster knows these hosts only by their initiator names, so the form asks for no host name.
  const volume = diskFields(context, "target", created)
    .filter((f) => f.name !== "host")
    .map((f) => (f.name === "name" ? { ...f, required: true, placeholder: "datastore1" } : f));
  const several = (v: Values) => words(v.initiator).length > 1;
  const action = define<api.Target>({
    ...diskTexts,
    description: "The disk gets a target of its own, to which only these initiators may log in.",
    role: "operator",
    fields: [
      {
        name: "initiator",
        label: "Initiator names",
        kind: "lines",
        required: true,
        initial: context.initiator,
        placeholder: "iqn.1991-05.com.microsoft:web1",
        help: "Enter one name on each line. Linux has the name in /etc/iscsi/initiatorname.iscsi.",
        check(text, v) {
          if (words(text).length === 0 || !words(text).every(isInitiatorName))
            return "An initiator name begins with iqn., eui. or naa.";
          return several(v) && !v.shared
            ? "Enter one name, or confirm that the hosts coordinate their writes."
            : undefined;
        },
      },
      {
        name: "shared",
        label: "The hosts coordinate their writes",
        kind: "checkbox",
        help: "A hypervisor cluster or a cluster filesystem does that. Other hosts corrupt a disk that they share.",
        when: several,
      },
      {
        name: "address",
        label: "Floating address",
        kind: "text",
        placeholder: "192.0.2.60/24",
        help: "Enter an unused address on the nodes' network. Without one, each host needs multipath to survive a failover.",
        check: (text) => (parseNetwork(text.trim()) ? undefined : "Enter an IP address, such as 192.0.2.60/24."),
      },
      ...volume,
    ],
    steps(v) {
      const target = ownTarget(v);
      return [
        ...volumeSteps(v),
        createTargetStep(target, "", v.address),
        createLUNStep(diskVolume(v), target, "", false, !!v.shared),
        allowStep(target, words(v.initiator)),
      ];
    },
    outcome: (v, target) => ({
      message: `${several(v) ? "The initiators" : "The initiator"} may log in to ${target.iqn}.`,
      outputs: hostSteps(target.luns?.[0], target),
    }),
  });
  // The short name is ambiguous if the IQN of another target ends with it, so the later steps use the IQN.
  return {
    ...action,
    run: (v, send) =>
      action.run(v, async (request) => {
        const name = ownTarget(v);
        const body = request.body as { target?: string };
        if (body.target) return send({ ...request, body: { ...body, target: created.get(name) ?? name } });
        const response = await send<api.Target>(request);
        if (request.path === apiPath.targets) created.set(name, response.iqn);
        return response as never;
      }),
  };
}

/** giveDisk creates a volume, or takes an existing one, and lets one host use it. */
export function giveDisk(method: DiskMethod, context: DiskContext): Action {
  return { token: diskByToken, script: diskByScript, target: diskByTarget }[method](context);
}

/** replaceHostToken creates a new token for a host. The form asks for the volumes of a host that is not restricted. */
export function replaceHostToken(host: Pick<api.Host, "name" | "restricted">): Action {
  const volumes: Field = {
    name: "volumes",
    label: "Volumes that the host may attach",
    kind: "multi",
    required: true,
    source: volumesExcept(),
    help: "Include every volume that the host has attached.",
  };
  return defineWithKey({
    title: `Replace the token of host ${host.name}`,
    label: "Replace token",
    description:
      "The previous token becomes invalid immediately. The disks stay attached, and get new CHAP secrets when the host uses the new token.",
    role: "admin",
    fields: host.restricted ? [] : [volumes],
    steps: (v) => tokenStep(host.name, host.restricted ? [] : words(v.volumes)),
    outcome: (_, token) => ({
      message: "The token was created. It is shown only once.",
      outputs: [
        tokenOutput(host.name, token),
        {
          label: `Run this command on ${host.name} for one of its volumes`,
          text: `clusteradm disk attach VOLUME --token ${quote(`${host.name}.token`)}`,
        },
      ],
    }),
  });
}

/** setHostVolumes changes which volumes a host may attach. */
export function setHostVolumes(host: api.Host): Action {
  return define({
    title: `Volumes that host ${host.name} may attach`,
    label: "Set allowed volumes",
    description: "The host keeps its token and its disks.",
    role: "admin",
    fields: [
      { name: "any", label: "Allow any free volume", kind: "checkbox", initial: host.restricted ? "" : "on" },
      {
        name: "volumes",
        label: "Volumes",
        kind: "multi",
        required: true,
        initial: host.volumes?.join(","),
        source: volumesExcept(),
        when: (v) => !v.any,
      },
    ],
    steps: (v) => ({
      args: args("host set", [host.name], { "any-volume": !!v.any, volume: words(v.volumes) }),
      request: post<api.HostSet>(apiPath.hostsByName(host.name), { any_volume: !!v.any, volumes: words(v.volumes) }),
    }),
    outcome: () => `The allowed volumes of host ${host.name} were saved.`,
  });
}

/** removeHost removes a host that has no disks. */
export function removeHost(host: Named): Action {
  return define({
    title: `Remove host ${host.name}`,
    label: "Remove host",
    description: "The host must have no disks.",
    role: "admin",
    danger: true,
    confirm: { word: host.name, warning: "The token of the host is revoked." },
    steps: () => ({ args: args("host remove", [host.name]), request: del(apiPath.hostsByName(host.name)) }),
    outcome: () => `Host ${host.name} was removed.`,
  });
}

/** detachDisk takes a disk away from a host. */
export function detachDisk(disk: Pick<api.Disk, "volume" | "host">): Action {
  return define({
    title: `Detach ${disk.volume} from host ${disk.host}`,
    label: "Detach",
    description:
      "Use this for a host that is down. On a running host, use clusteradm disk detach, which unmounts the disk first.",
    role: "operator",
    danger: true,
    confirm: {
      word: disk.volume,
      warning: "The targets revoke the host's access, so data that the host has not written yet is lost.",
    },
    steps: () => ({
      args: args("disk detach", [disk.volume], { host: disk.host }),
      request: del(apiPath.disksByVolumeByHost(disk.volume, disk.host)),
    }),
    outcome: () => `Volume ${disk.volume} was detached from host ${disk.host}.`,
  });
}

/** renewCredential extends the validity of a certificate or a token. */
export function renewCredential(credential: api.Credential): Action {
  return define({
    title: `Renew the credential of ${credential.kind} ${credential.name ?? credential.id}`,
    label: "Renew",
    description: "The holder keeps using the same file.",
    role: "admin",
    fields: [
      {
        name: "valid",
        label: "Valid for",
        kind: "text",
        required: true,
        initial: "1y",
        help: "The maximum is 5y.",
        check: checkLongDuration,
      },
    ],
    steps: (v) => ({
      args: args("credential renew", [credential.id], { valid: v.valid }),
      request: post<api.CredentialRenew>(apiPath.credentialsByIdRenew(credential.id), {
        valid_for_ns: parseDuration(v.valid),
      }),
    }),
    outcome: () => "The credential was renewed.",
  });
}

/** revokeCredential revokes a certificate or a token permanently. */
export function revokeCredential(credential: api.Credential): Action {
  const name = credential.name ?? credential.id;
  return define({
    title: `Revoke the credential of ${credential.kind} ${name}`,
    label: "Revoke",
    description: "The credential becomes invalid immediately and permanently.",
    role: "admin",
    danger: true,
    confirm: {
      word: credential.id,
      warning:
        credential.kind === "host"
          ? "All disks of the host are detached, so its I/O stops."
          : "Its holder can no longer use it.",
    },
    steps: () => ({
      args: args("credential revoke", [credential.id]),
      request: del(apiPath.credentialsById(credential.id)),
    }),
    outcome: () => "The credential was revoked.",
  });
}
