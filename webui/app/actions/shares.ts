// The actions on NFS and SMB shares, and on their users and groups.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Field, Values } from "./action";
import { args, define, del, post } from "./define";
import { type Named, nameField, namesOf, nodesWith, replicasOr, sizeField } from "./fields";
import { between, checkSize, cut, parseSize, sizeText, words } from "./parse";

function eachMatches(pattern: RegExp, example: string): Field["check"] {
  return (text) =>
    words(text).length && words(text).every((w) => pattern.test(w)) ? undefined : `Use the form ${example}.`;
}

function quotaField(bytes?: number): Field {
  return {
    name: "quota",
    label: "Quota",
    kind: "text",
    initial: sizeText(bytes),
    placeholder: "No limit",
    check: checkSize,
  };
}

function exportText(e: api.ShareExport): string {
  const options = [
    e.no_root_squash && "no_root_squash",
    e.insecure && "insecure",
    e.all_squash && `all_squash=${e.all_squash}`,
  ];
  return [e.network, e.access, ...options].filter(Boolean).join(":");
}

/** principals are the choices of a field that selects groups and users. */
const principals: Pick<Field, "source" | "otherSource"> = {
  source: {
    path: `${apiPath.shareGroups}?fields=name`,
    option: ({ name }: Named) => ({ value: `@${name}`, label: `Group ${name}` }),
  },
  otherSource: namesOf(apiPath.shareUsers),
};

function smbFields(s?: api.Share): Field[] {
  const fields: Field[] = [
    {
      name: "admins",
      label: "SMB administrators",
      kind: "multi",
      initial: s?.admins?.join(","),
      ...principals,
      help: "These users and groups may read, write and take over every file.",
    },
    {
      name: "smb_networks",
      label: "SMB networks",
      kind: "text",
      initial: s?.smb_networks?.join(", "),
      placeholder: "All networks",
      check: eachMatches(/^[\d./]+$/, "192.0.2.0/24"),
    },
    { name: "smb_encrypt", label: "Require SMB encryption", kind: "checkbox", initial: s?.smb_encrypt ? "on" : "" },
  ];
  return fields.map((f) => ({ ...f, advanced: !f.initial, when: (v) => !!v.smb }));
}

function shareFields(s?: api.Share): Field[] {
  return [
    {
      name: "nfs",
      label: "NFS networks",
      kind: "text",
      initial: s?.nfs?.map(exportText).join(", "),
      placeholder: "192.0.2.0/24:rw",
      help:
        "Separate networks with commas, and add :ro or :rw to each. Without a network, NFS is off. " +
        "You can also add :no_root_squash, :insecure and :all_squash=USER.",
      check: eachMatches(/^[\d./]+:r[ow](:no_root_squash|:insecure|:all_squash(=[^:]+)?)*$/, "192.0.2.0/24:rw"),
    },
    { name: "smb", label: "Serve over SMB", kind: "checkbox", initial: !s || s.smb ? "on" : "" },
    {
      name: "guest",
      label: "SMB guests",
      kind: "select",
      initial: s?.guest,
      when: (v) => !!v.smb,
      options: [
        { value: "", label: "No access" },
        { value: "ro", label: "Read" },
        { value: "rw", label: "Read and write" },
      ],
    },
    {
      name: "allow",
      label: "Allowed users and groups",
      kind: "grants",
      initial: s?.allow?.map((g) => `${g.name}:${g.access}`).join(","),
      ...principals,
      help: "If you list no user and no group, every user may read and write.",
    },
    quotaField(s?.quota),
    { name: "comment", label: "Comment", kind: "text", initial: s?.comment, advanced: !s },
    ...smbFields(s),
    {
      name: "reuse_files",
      label: "Serve the files of an earlier share with this name",
      kind: "checkbox",
      advanced: true,
    },
    {
      name: "convert",
      label: "Apply the allow list to all files of a share from release 0.3.0",
      kind: "checkbox",
      help: "Each NFS user then needs an account with the allowed groups.",
      advanced: true,
    },
  ];
}

const asNetwork = (text: string) => (text.includes("/") ? text : `${text}/32`);

function parseExport(text: string): api.ShareExport {
  const [network, access, ...options] = text.split(":");
  const squash = options.find((o) => o.startsWith("all_squash"));
  return {
    network: asNetwork(network),
    access,
    no_root_squash: options.includes("no_root_squash"),
    insecure: options.includes("insecure") || undefined,
    all_squash: squash && (cut(squash, "=")[1] || "nobody"),
  };
}

/** shareChange returns the flags and the settings for the values that differ from the old ones. */
function shareChange(v: Values, differs: (name: string) => boolean) {
  const all: [name: keyof api.ShareSettings, flags: string[], value: unknown][] = [
    ["nfs", ["--nfs", words(v.nfs).join(",") || "none"], words(v.nfs).map(parseExport)],
    ["smb", [v.smb ? "--smb" : "--smb=false"], !!v.smb],
    ["guest", ["--guest", v.guest || "none"], v.guest],
    [
      "allow",
      ["--allow", words(v.allow).join(",") || "everyone"],
      words(v.allow).map((w) => ({ name: cut(w, ":")[0], access: cut(w, ":")[1] })),
    ],
    ["quota", ["--quota", v.quota || "none"], v.quota ? parseSize(v.quota) : 0],
    ["comment", ["--comment", v.comment], v.comment],
    ["admins", ["--admins", words(v.admins).join(",") || "none"], words(v.admins)],
    [
      "smb_networks",
      ["--smb-networks", words(v.smb_networks).join(",") || "all"],
      words(v.smb_networks).map(asNetwork),
    ],
    ["smb_encrypt", [v.smb_encrypt ? "--smb-encrypt" : "--smb-encrypt=false"], !!v.smb_encrypt],
    ["reuse_files", ["--reuse-files"], true],
    ["convert", ["--convert"], true],
  ];
  const changed = all.filter(([name]) => differs(name));
  return {
    flags: changed.flatMap(([, flags]) => flags),
    settings: Object.fromEntries(changed.map(([name, , value]) => [name, value])) as api.ShareSettings,
  };
}

function serverFields(): Field[] {
  const fields: Field[] = [
    sizeField,
    {
      name: "ip",
      label: "Address",
      kind: "text",
      required: true,
      placeholder: "192.0.2.60/24",
      help: "Clients connect to this unused IPv4 address, which moves with the service.",
    },
    replicasOr("The cluster's default"),
    { name: "nodes", label: "Nodes", kind: "multi", advanced: true, source: nodesWith("host") },
    { name: "nfs3", label: "Also serve NFSv3", kind: "checkbox", advanced: true },
    { name: "client_groups", label: "Use the groups that NFS clients send", kind: "checkbox", advanced: true },
  ];
  return fields.map((f) => ({ ...f, when: (v) => !v.service }));
}

/** createShare creates a share on a new or an existing NAS service. */
export function createShare(): Action {
  return define({
    title: "Create a share",
    label: "Create share",
    description: "A NAS service serves its shares from one replicated volume, and fails over with its address.",
    role: "admin",
    fields: [
      nameField("office"),
      {
        name: "service",
        label: "NAS service",
        kind: "select",
        options: [{ value: "", label: "Create a new one" }],
        source: {
          path: apiPath.services,
          option: (s: api.Service) =>
            s.resources?.some((r) => r.type === "nas") ? { value: s.name, label: s.name } : undefined,
        },
      },
      ...serverFields(),
      ...shareFields(),
    ],
    steps(v) {
      const { flags, settings } = shareChange(v, (name) => !!v[name]);
      const { service, size, ip, replicas, nodes } = v;
      const nfs3 = !!v.nfs3;
      const groups = !!v.client_groups;
      const serverFlags = { service, size, ip, replicas, nodes, nfs3, "client-groups": groups };
      const server = { address: ip, replicas: Number(replicas), nodes: words(nodes), nfs3, client_groups: groups };
      return {
        args: [...args("share create", [v.name], serverFlags), ...flags],
        request: post<api.ShareCreate>(apiPath.shares, {
          name: v.name,
          service,
          settings,
          server: service ? undefined : { ...server, size: parseSize(size) },
        }),
      };
    },
    outcome: (v) => `Share ${v.name} was created.`,
  });
}

function edited(fields: Field[], v: Values, name: string): boolean {
  return v[name] !== (fields.find((f) => f.name === name)?.initial ?? "");
}

/** editShare sends only the changed settings, so that it does not undo another administrator's change. */
export function editShare(s: api.Share): Action {
  const fields = shareFields(s);
  return define({
    title: `Edit share ${s.name}`,
    label: "Edit",
    submit: "Save",
    description: "Only the clients that lose a right are interrupted.",
    role: "admin",
    fields,
    steps(v) {
      const { flags, settings } = shareChange(v, (name) => edited(fields, v, name));
      return {
        args: [...args("share edit", [s.name]), ...flags],
        request: post(apiPath.sharesByName(s.name), settings),
      };
    },
    outcome: () => `Share ${s.name} was changed.`,
  });
}

/** adoptShare lets the writers of a share change the files that were copied in. */
export function adoptShare(s: Named): Action {
  return define({
    title: `Adopt the files of share ${s.name}`,
    label: "Adopt files",
    description: "The share's writers get the owner's rights to each file that others may read. Owners do not change.",
    role: "admin",
    confirm: { word: s.name, warning: "This applies to the whole share, and only a rollback to a snapshot undoes it." },
    steps: () => ({ args: args("share adopt", [s.name]), request: post(apiPath.sharesByNameAdopt(s.name)) }),
    outcome: () => `The files of share ${s.name} are being adopted.`,
  });
}

function removal(noun: string, name: string, path: string, description: string, warning: string): Action {
  return define({
    title: `Remove ${noun} ${name}`,
    label: "Remove",
    description,
    role: "admin",
    danger: true,
    confirm: { word: name, warning },
    steps: () => ({
      args: args(`${noun} remove`, [name]),
      request: del(path),
    }),
    outcome: () => `The ${noun} ${name} was removed.`,
  });
}

/** removeShare stops serving a share. */
export function removeShare(s: Named): Action {
  return removal(
    "share",
    s.name,
    apiPath.sharesByName(s.name),
    "The files remain on the volume.",
    "All clients lose their access to the share.",
  );
}

/** removeShareUser removes a user of shares. */
export function removeShareUser(u: Named): Action {
  return removal(
    "share user",
    u.name,
    apiPath.shareUsersByName(u.name),
    "The user's files remain.",
    "The user's SMB sessions are closed.",
  );
}

/** removeShareGroup removes a group of users of shares. */
export function removeShareGroup(g: Named): Action {
  return removal(
    "share group",
    g.name,
    apiPath.shareGroupsByName(g.name),
    "The members remain as users.",
    "The SMB sessions of the members are closed.",
  );
}

function idField(label: string): Field {
  const help = "Use the number that the NFS clients use.";
  return { name: "id", label, kind: "text", placeholder: "Automatic", help, check: between(1, 2 ** 30 - 1) };
}

function userFields(passwordHelp: string, u?: api.ShareUser): Field[] {
  return [
    { name: "password", label: "SMB password", kind: "password", help: passwordHelp },
    {
      name: "groups",
      label: "Groups",
      kind: "multi",
      initial: u?.groups?.join(","),
      source: namesOf(apiPath.shareGroups),
    },
    quotaField(u?.quota),
  ];
}

/** createShareUser creates a user of shares. */
export function createShareUser(): Action {
  return define({
    title: "Create a user of shares",
    label: "Create user",
    description: "All NAS services know the user. The user cannot log in to this console or to a node.",
    role: "admin",
    fields: [nameField("alice"), idField("User ID"), ...userFields("Without a password, the user can use only NFS.")],
    steps: (v) => ({
      args: args("share user create", [v.name], {
        uid: v.id,
        groups: v.groups,
        quota: v.quota,
        "no-password": !v.password,
      }),
      request: post<api.ShareUserCreate>(apiPath.shareUsers, {
        name: v.name,
        uid: v.id ? Number(v.id) : undefined,
        settings: {
          password: v.password,
          groups: v.groups ? words(v.groups) : undefined,
          quota: v.quota ? parseSize(v.quota) : undefined,
        },
      }),
    }),
    outcome: (v) => `User ${v.name} was created.`,
  });
}

/** editShareUser changes the password, groups and quota of a user. */
export function editShareUser(u: api.ShareUser): Action {
  const fields = userFields("Leave this empty to keep the password.", u);
  return define({
    title: `Edit share user ${u.name}`,
    label: "Edit",
    submit: "Save",
    description: "A new password, or leaving a group, closes the user's SMB sessions.",
    role: "admin",
    fields,
    steps(v) {
      const ifEdited = <T>(name: string, value: T) => (edited(fields, v, name) ? value : undefined);
      return {
        args: args("share user edit", [u.name], {
          groups: ifEdited("groups", v.groups || "none"),
          quota: ifEdited("quota", v.quota || "none"),
          "ask-password": !!v.password,
        }),
        request: post<api.ShareUserSettings>(apiPath.shareUsersByName(u.name), {
          password: v.password || undefined,
          groups: ifEdited("groups", words(v.groups)),
          quota: ifEdited("quota", v.quota ? parseSize(v.quota) : 0),
        }),
      };
    },
    outcome: () => `User ${u.name} was changed.`,
  });
}

/** createShareGroup creates a group of users of shares. */
export function createShareGroup(): Action {
  return define({
    title: "Create a group of users",
    label: "Create group",
    description: "To add a member, edit the user.",
    role: "admin",
    fields: [nameField("staff"), idField("Group ID")],
    steps: (v) => ({
      args: args("share group create", [v.name], { gid: v.id }),
      request: post<api.ShareGroupCreate>(apiPath.shareGroups, { name: v.name, gid: v.id ? Number(v.id) : undefined }),
    }),
    outcome: (v) => `Group ${v.name} was created.`,
  });
}
