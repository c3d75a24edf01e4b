// The actions on targets, LUNs, ACLs, CHAP accounts and sessions.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Field, Values } from "./action";
import { args, define, del, post, type Step } from "./define";
import { choices, type Named, nameField, namesOf, targetNames } from "./fields";
import { hostSteps } from "./hoststeps";
import { between, isInitiatorName, parseNetwork, words } from "./parse";
import { exclusive, volumesWithUse } from "./usage";

/** createTargetStep returns the step that creates a target. */
export function createTargetStep(name: string, alias = "", address = ""): Step {
  return {
    args: args("target create", [name], { alias, address }),
    request: post<api.TargetCreate>(apiPath.targets, { name, alias, address: address || undefined }),
    done: `target ${name} was created`,
  };
}

/** createTarget creates an iSCSI target. */
export function createTarget(): Action {
  return define<api.Target>({
    title: "Create a target",
    label: "Create target",
    description: "A target presents LUNs to the initiators that you allow. No initiator can log in to a new target.",
    role: "operator",
    fields: [
      { ...nameField("vmware"), help: "Enter an IQN, or a short name from which the cluster generates the IQN." },
      { name: "alias", label: "Alias", kind: "text", help: "Initiators display this text next to the IQN." },
      {
        name: "address",
        label: "Floating address",
        kind: "text",
        help: "For hosts with a single path, enter an unused address such as 192.0.2.50/24. It moves with the volumes.",
      },
    ],
    steps: (v) => createTargetStep(v.name, v.alias, v.address),
    outcome: (_, target) => `Target ${target.iqn} was created.`,
  });
}

/** setTargetAddress sets or removes the floating addresses of a target. */
export function setTargetAddress({ iqn, addresses }: Pick<api.Target, "iqn" | "addresses">): Action {
  return define({
    title: `Floating address of ${iqn}`,
    label: "Set floating address",
    description: "The address moves with the target's volumes, so that a host with a single path follows a failover.",
    role: "operator",
    fields: [
      {
        name: "address",
        label: "Address",
        kind: "text",
        initial: addresses?.join(", "),
        placeholder: "192.0.2.50/24",
        help: "Leave the field empty to remove the address.",
      },
      {
        name: "force",
        label: "Remove an address even if hosts are logged in there",
        kind: "checkbox",
        advanced: true,
        help: "Those hosts lose their disks.",
      },
    ],
    steps: (v) => ({
      args: args("target address", [iqn, words(v.address).join(",") || "none"], { force: !!v.force }),
      request: post<api.TargetSet>(apiPath.targetsByIqn(iqn), { addresses: words(v.address), force: !!v.force }),
    }),
    outcome: () => "The floating address was saved.",
  });
}

/** deleteTarget deletes a target and keeps its volumes. */
export function deleteTarget(target: api.Target): Action {
  const hasLUNs = (target.luns?.length ?? 0) > 0;
  const identity = (t: api.Target) => JSON.stringify([t.tid, t.luns?.map((l) => [l.lun, l.volume]) ?? []]);
  return define({
    title: `Delete target ${target.iqn}`,
    label: "Delete target",
    description: "The volumes of the target keep their data.",
    role: "admin",
    subject: {
      path: apiPath.targetsByIqn(target.iqn),
      same: (now: api.Target) => identity(now) === identity(target),
      change: "the target or its LUNs have changed",
    },
    danger: true,
    fields: hasLUNs ? [{ name: "force", label: "Also delete the LUNs of the target", kind: "checkbox" }] : [],
    confirm: {
      word: target.iqn,
      warning: "All sessions of the target are closed, so its initiators lose their disks.",
    },
    steps: (v) => ({
      args: args("target delete", [target.iqn], { force: !!v.force }),
      request: del(apiPath.targetsByIqn(target.iqn) + (v.force ? "?force=1" : "")),
    }),
    outcome: () => `Target ${target.iqn} was deleted.`,
  });
}

/** createLUNStep returns the step that exports an existing volume. An empty lun selects the next number. */
export function createLUNStep(volume: string, target: string, lun = "", readOnly = false, shared = false): Step {
  return {
    args: args("lun create", [volume], { target, lun, "read-only": readOnly, shared }),
    request: post<api.LUNCreate>(apiPath.luns, {
      target,
      volume,
      lun: lun === "" ? -1 : Number(lun),
      read_only: readOnly,
      shared,
      block_size: 512,
      request_id: "",
    }),
    done: "the LUN was created",
  };
}

const targetField: Field = { name: "target", label: "Target", kind: "select", required: true, source: targetNames };

const shareField: Field = {
  name: "share",
  label: "Share with other targets",
  kind: "checkbox",
  help: "Hosts that write to the same volume corrupt it, unless they use a cluster filesystem.",
  when: (v) => !v.read_only,
};

/** createLUN exports a volume as a LUN. The form asks for the volume and the target unless they are given. */
export function createLUN(given: { volume?: string; target?: string } = {}): Action {
  const volumeField: Field = {
    name: "volume",
    label: "Volume",
    kind: "select",
    required: true,
    source: volumesWithUse,
  };
  let created: api.LUN;
  const action = define<api.LUN>({
    title: given.volume ? `Export volume ${given.volume} as a LUN` : "Add a LUN",
    label: given.volume ? "Export as LUN" : "Add LUN",
    description: "Every initiator that may log in to the target sees the volume as a disk.",
    role: "operator",
    fields: [
      ...(given.volume ? [] : [volumeField]),
      ...(given.target ? [] : [targetField]),
      { name: "read_only", label: "Read-only", kind: "checkbox" },
      shareField,
      {
        name: "lun",
        label: "LUN number",
        kind: "text",
        advanced: true,
        placeholder: "An unused number",
        check: between(0, 16383),
      },
    ],
    steps: (v) => createLUNStep(given.volume ?? v.volume, given.target ?? v.target, v.lun, !!v.read_only, !!v.share),
    outcome(_, lun) {
      created = lun;
      return `Volume ${lun.volume} is LUN ${lun.lun} of ${lun.target}.`;
    },
  });
  const withHostSteps: Action = {
    ...action,
    async run(values, send) {
      const outcome = await action.run(values, send);
      // The LUN exists even if its target cannot be read.
      const target = await send<api.Target>({ method: "GET", path: apiPath.targetsByIqn(created.target) }).catch(
        () => undefined,
      );
      return { ...outcome, outputs: target && hostSteps(created, target) };
    },
  };
  return exclusive(
    (v) => ({ volume: !v.share && !v.read_only && (given.volume ?? v.volume), target: given.target ?? v.target }),
    `choose another volume, or select "${shareField.label}"`,
    withHostSteps,
  );
}

/** deleteLUN removes a LUN from its target and keeps the volume. */
export function deleteLUN(lun: Pick<api.LUN, "target" | "lun" | "volume">): Action {
  return define({
    title: `Delete LUN ${lun.lun} of ${lun.target}`,
    label: "Delete LUN",
    description: `Volume ${lun.volume} keeps its data.`,
    role: "admin",
    danger: true,
    confirm: { word: lun.volume, warning: "Initiators lose access to the volume immediately." },
    steps: () => ({
      args: args("lun delete", [`${lun.target}/${lun.lun}`]),
      request: del(apiPath.lunsByIqnByN(lun.target, lun.lun)),
    }),
    outcome: () => `LUN ${lun.lun} was deleted.`,
  });
}

/** aclOf sorts entries into addresses and initiator names, as clusteradm does. */
function aclOf(entries: string[], account = ""): api.ACLInput {
  const initiators = entries.filter((e) => !parseNetwork(e)).map((e) => e.toLowerCase());
  const addresses = entries.map(parseNetwork).filter((network) => network !== "");
  return { initiators, addresses, accounts: Object.fromEntries(account ? initiators.map((n) => [n, account]) : []) };
}

/** allowStep returns the step that adds entries to the ACL of a target. */
export function allowStep(target: string, entries: string[], account = "", force = false): Step {
  return {
    args: args("acl add", [target, ...entries], { account, force }),
    request: post<api.ACLChange>(apiPath.acls, { target, add: aclOf(entries, account), force: force || undefined }),
  };
}

const closeSessionsField: Field = {
  name: "force",
  label: "Continue even if that closes the sessions of hosts",
  kind: "checkbox",
  advanced: true,
  help: "Those hosts lose their disks.",
};

/** Refused is the part of a refused login that decides how to admit it. */
type Refused = Pick<api.RefusedLogin, "initiator" | "address" | "target">;

/**
 * missingEntries returns the entries that an ACL needs to allow a refused login, as "session refused" does. An ACL
 * with only addresses gets no name, because its first name would lock out every other host.
 */
export function missingEntries(acl: api.ACL, { initiator, address }: Refused): string[] {
  // The initiator has chosen its name, which could be taken for a network.
  if (acl.open || !isInitiatorName(initiator)) return [];
  const [names, networks] = [acl.initiators ?? [], acl.addresses ?? []];
  const needsName = acl.closed || names.length > 0 || networks.length === 0;
  const needsAddress = (acl.closed || networks.length > 0) && parseNetwork(address) !== "";
  const inNetwork = networks.some((network) => parseNetwork(`${address}/${network.split("/")[1]}`) === network);
  return [
    ...(needsName && !names.includes(initiator.toLowerCase()) ? [initiator] : []),
    ...(needsAddress && !inNetwork ? [address] : []),
  ];
}

/** admitRefused adds what a refused login is missing to the ACL of one of the targets, which must not be empty. */
export function admitRefused(refused: Refused, targets: Pick<api.Target, "iqn" | "acl">[]): Action {
  const chosen = (v: Values) => targets.find((t) => t.iqn === v.target) ?? targets[0];
  return define({
    title: `Allow ${refused.initiator} to log in`,
    label: "Allow initiator",
    description: "The ACL gets the host's name, its address or both, depending on which of them the ACL checks.",
    role: "operator",
    fields: [
      {
        name: "target",
        label: "Target",
        kind: "select",
        required: true,
        initial: refused.target,
        options: choices(targets.map((t) => t.iqn)),
      },
    ],
    steps: (v) => allowStep(chosen(v).iqn, missingEntries(chosen(v).acl, refused)),
    outcome: (v) => `The ACL of ${chosen(v).iqn} was extended.`,
  });
}

/** allowInitiator adds names or addresses to the ACL of a target. The form asks for a missing target. */
export function allowInitiator(given: { target?: string } = {}): Action {
  return define({
    title: "Allow an initiator to log in",
    label: "Allow initiator",
    description: "If the ACL has both names and addresses, an initiator must match a name and an address.",
    role: "operator",
    fields: [
      ...(given.target ? [] : [targetField]),
      {
        name: "initiator",
        label: "Initiator names or addresses",
        kind: "lines",
        required: true,
        placeholder: "iqn.1993-08.org.debian:01:abc\n192.0.2.0/24",
        help: "Linux has the name in /etc/iscsi/initiatorname.iscsi. Enter one name, IP address or network on each line.",
        check(text) {
          const invalid = words(text).find((e) => !isInitiatorName(e) && !parseNetwork(e));
          if (invalid === undefined && words(text).length > 0) return undefined;
          return `"${invalid ?? text}" is not an initiator name (iqn., eui. or naa.), an IP address or a CIDR network.`;
        },
      },
      {
        name: "account",
        label: "Required CHAP account",
        kind: "select",
        advanced: true,
        options: [{ value: "", label: "Any account of the target" }],
        source: namesOf(apiPath.accounts),
        help: "Any host can claim any name. The account must be bound to the target.",
        when: (v) => words(v.initiator).some(isInitiatorName),
      },
      closeSessionsField,
    ],
    steps: (v) => allowStep(given.target ?? v.target, words(v.initiator), v.account, !!v.force),
    outcome: (v) => `The ACL of ${given.target ?? v.target} was extended.`,
  });
}

/** disallowInitiator removes a name or an address from the ACL of a target. */
export function disallowInitiator(target: string, entry: string): Action {
  return define({
    title: `Remove ${entry} from the ACL`,
    label: "Remove",
    description: `Initiators that depend on this entry can no longer log in to ${target}.`,
    role: "operator",
    danger: true,
    fields: [
      {
        name: "widen",
        label: "If this is the last name or the last address, let the remaining entries alone decide",
        kind: "checkbox",
        advanced: true,
        help: "That admits further initiators. Otherwise the target is closed until you add another entry of this kind.",
      },
    ],
    steps: (v) => ({
      args: args("acl remove", [target, entry], { widen: !!v.widen }),
      request: post<api.ACLChange>(apiPath.acls, { target, remove: aclOf([entry]), widen: !!v.widen || undefined }),
    }),
    outcome: () => `${entry} was removed from the ACL.`,
  });
}

/** openTarget allows every initiator to log in to a target, or only those in its ACL. */
export function openTarget(target: string, open: boolean): Action {
  return define({
    title: open ? `Open ${target} to all initiators` : `Restrict ${target} to its ACL`,
    label: open ? "Open to all" : "Restrict to the ACL",
    description: open
      ? "Every host that can reach a portal can read and write the LUNs, unless the target requires CHAP."
      : "Only the initiators in the ACL can log in.",
    role: "operator",
    danger: true,
    steps: () => ({
      args: args("acl open", [target], { off: !open }),
      request: post<api.ACLChange>(apiPath.acls, { target, open }),
    }),
    outcome: () => (open ? "The target is open to all initiators." : "The target is restricted to its ACL."),
  });
}

/** createAccount creates a CHAP account. */
export function createAccount(): Action {
  return define({
    title: "Create a CHAP account",
    label: "Create account",
    description: "An account takes effect when you bind it to a target. The command prompts for the secret.",
    role: "operator",
    fields: [
      nameField("esx1"),
      {
        name: "secret",
        label: "Secret",
        kind: "password",
        required: true,
        help: "Every initiator accepts 12 to 16 characters. The secret is never shown again.",
      },
    ],
    steps: (v) => ({
      args: args("account create", [v.name]),
      request: post<api.AccountCreate>(apiPath.accounts, { name: v.name, secret: v.secret, request_id: "" }),
    }),
    outcome: (v) => `Account ${v.name} was created.`,
  });
}

/** bindAccount binds a CHAP account to a target. The form asks for whichever is not given. */
export function bindAccount(given: { account?: string; target?: string }): Action {
  const accountField: Field = {
    name: "account",
    label: "Account",
    kind: "select",
    required: true,
    source: namesOf(apiPath.accounts),
  };
  return define({
    title: "Bind a CHAP account to a target",
    label: "Bind account",
    description: "A target that has an incoming account requires CHAP from every initiator.",
    role: "operator",
    fields: [
      ...(given.account ? [] : [accountField]),
      ...(given.target ? [] : [{ ...targetField, options: [{ value: "discovery", label: "Discovery sessions" }] }]),
      {
        name: "outgoing",
        label: "Outgoing",
        kind: "checkbox",
        help: "The target authenticates itself with this account (mutual CHAP).",
      },
      closeSessionsField,
    ],
    steps(v) {
      const [account, target] = [given.account ?? v.account, given.target ?? v.target];
      return {
        args: args("account bind", [account, target], { outgoing: !!v.outgoing, force: !!v.force }),
        request: post<api.AccountBind>(apiPath.bindings, {
          account,
          target,
          outgoing: !!v.outgoing,
          force: !!v.force || undefined,
        }),
      };
    },
    outcome: () => "The account was bound.",
  });
}

/** unbindAccount removes a CHAP account from a target. */
export function unbindAccount(account: string, target: string, outgoing: boolean): Action {
  return define({
    title: `Unbind account ${account}`,
    label: "Unbind",
    description: `The account no longer applies to ${target}. A target without incoming accounts does not require CHAP.`,
    role: "operator",
    danger: true,
    steps: () => ({
      args: args("account unbind", [account, target], { outgoing }),
      request: post<api.AccountBind>(apiPath.bindings, { account, target, outgoing, remove: true }),
    }),
    outcome: () => `Account ${account} was unbound.`,
  });
}

/** deleteAccount deletes a CHAP account and its bindings. */
export function deleteAccount(account: Named): Action {
  return define({
    title: `Delete account ${account.name}`,
    label: "Delete",
    description: "The bindings of the account are deleted too.",
    role: "operator",
    danger: true,
    confirm: { word: account.name, warning: "Initiators that use the account lose their sessions." },
    fields: [{ name: "force", label: "Delete it even if a target is left without CHAP", kind: "checkbox" }],
    steps: (v) => ({
      args: args("account delete", [account.name], { force: !!v.force }),
      request: del(apiPath.accountsByName(account.name) + (v.force ? "?force=1" : "")),
    }),
    outcome: () => `Account ${account.name} was deleted.`,
  });
}

/** closeSession closes an iSCSI session. */
export function closeSession(session: api.Session): Action {
  return define({
    title: `Close the session of ${session.initiator} on ${session.node}`,
    label: "Close session",
    description:
      "The commands of the session are aborted. The initiator logs in again for as long as the ACL allows it.",
    role: "operator",
    subject: {
      // A storage worker that restarts gives the same handles to other sessions.
      path: `${apiPath.sessions}?q=tsih%3D${session.tsih}&fields=since`,
      same: (now: api.List<api.Session>) => now.items.some((s) => s.node === session.node && s.since === session.since),
      change: "the session has ended",
    },
    danger: true,
    steps: () => ({
      args: args("session kill", [session.node, String(session.tsih)]),
      request: del(apiPath.sessionsByNodeByTsih(session.node, session.tsih)),
    }),
    outcome: () => "The session was closed.",
  });
}
