// The buttons for the actions that the server suggests in errors and problems. The first screen needs
// this file, so it does not import the actions themselves.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action } from "./action";
import type * as actions from "./index";
import { sizeText } from "./parse";

/** Context is what a form needs in order to open. */
export interface Context {
  act: typeof actions;
  /** get reads a document from the API. */
  get<T>(path: string): Promise<T>;
}

type Flags = Record<string, string>;

interface Form {
  /** label is the text of the button. */
  label: string;
  /** operands is the number of leading operands that select the object. */
  operands: number;
  /** field is the field for one more operand. */
  field?: string;
  /** needs is a flag without which the form would do something else than the command. */
  needs?: string;
  /** choose is set if the user chooses the value of that flag in the form. */
  choose?: boolean;
  /** flags are the other flags that the form has. The field for --give-up is give_up. */
  flags?: string[];
  open(context: Context & { args: string[]; flags: Flags }): Action | Promise<Action>;
}

type Make<T> = (act: Context["act"], object: T, second: string) => Action;

/** named returns the form for an action that needs only the name of its object. */
function named(label: string, make: Make<{ name: string }>, rest?: Partial<Form>): Form {
  return { label, operands: 1, open: ({ act, args: [name, second] }) => make(act, { name }, second), ...rest };
}

/** reading returns a function like named for actions that need the document of their object. */
function reading<T>(path: (name: string) => string) {
  return (label: string, make: Make<T>, rest?: Partial<Form>): Form => ({
    label,
    operands: 1,
    open: async ({ act, get, args: [name, second] }) => make(act, await get(path(name)), second),
    ...rest,
  });
}

const onVolume = reading<api.Volume>(apiPath.volumesByName);
const onFilesystem = reading<api.ManagedFilesystem>(apiPath.managedFilesystemsByName);
const onSchedule = reading<api.Schedule>(apiPath.schedulesByName);

/** find returns the first item of a list that passes the test. */
async function find<T>({ get }: Context, path: string, test: (item: T) => boolean): Promise<T | undefined> {
  return (await get<api.List<T>>(path)).items?.find(test);
}

function found<T>(item: T | undefined): T {
  if (!item) throw new Error("the object of this remedy no longer exists");
  return item;
}

/** fenceOf returns the pending fence of a node, or else its last fence, whose reset can still be confirmed. */
async function fenceOf(context: Context, node: string): Promise<Pick<api.Fence, "node" | "epoch">> {
  const own = (fence: Pick<api.Fence, "node" | "epoch">) => fence.node === node;
  const history = `${apiPath.fenceHistory}?q=event%3Dfenced&sort=-index`;
  return found((await find(context, apiPath.fence, own)) ?? (await find(context, history, own)));
}

/** recoveryForm returns the form that continues a volume from the source in --from. */
async function recoveryForm({ act, get, args: [name], flags }: Parameters<Form["open"]>[0]): Promise<Action> {
  const { from, as } = flags;
  const [repository, id] = from.split("/");
  if (id)
    return as ? act.restoreBackup({ repository, id }) : act.restoreBackupInPlace({ repository, id, volume: name });
  const { items, volume } = await get<api.RecoverySources>(`${apiPath.recoveryByName(name)}?skip_backups=1`);
  const source = found(items?.find((item) => item.from === from));
  const step = as ? source.copy_step : source.step;
  if (step === "adopt") return act.adoptVolume({ name: volume, uuid: from });
  if (step === "undelete") return act.undeleteVolume({ name: volume, uuid: from });
  if (step === "exchange") return act.recoverFromSpareCopy({ volume, from });
  if (source.kind !== "replica") throw new Error(source.obstacle ?? "this source needs the command line");
  const record = await get<api.Volume>(apiPath.volumesByName(volume));
  const action = step === "choose" ? act.chooseReplica(record) : act.forcePromote(record);
  return { ...action, fields: action.fields.map((f) => (f.name === "node" ? { ...f, initial: from } : f)) };
}

const replicaChoice = onVolume("Choose the correct replica", (a, volume) => a.chooseReplica(volume), {
  needs: "from",
  choose: true,
});

/** forms has the forms for each action, by the action's name. The first form that fits the arguments is used. */
export const forms: Record<string, Form | Form[] | undefined> = {
  "acl remove": named("Remove from the ACL", (a, { name }, entry) => a.disallowInitiator(name, entry), { operands: 2 }),
  "backup create": named("Back up", (a, { name }, volume) => a.createBackup({ repository: name, volume }), {
    operands: 2,
  }),
  "backup restore": [
    {
      label: "Restore in place",
      operands: 3,
      needs: "in-place",
      flags: ["replicas", "skip-damaged"],
      open: ({ act, args: [repository, id, volume] }) => act.restoreBackupInPlace({ repository, id, volume }),
    },
    named("Restore into a new volume", (a, { name }, id) => a.restoreBackup({ repository: name, id }), {
      operands: 2,
      field: "name",
      flags: ["replicas", "skip-damaged"],
    }),
  ],
  "cluster rebalance": {
    label: "Rebalance",
    operands: 0,
    open: async ({ act, get }) => act.rebalance(await get(apiPath.rebalancePlan)),
  },
  "credential renew": {
    label: "Renew",
    operands: 1,
    open: async (c) =>
      c.act.renewCredential(found(await find<api.Credential>(c, apiPath.credentials, ({ id }) => id === c.args[0]))),
  },
  "disk detach": {
    label: "Detach the disk",
    operands: 1,
    needs: "host",
    open: ({ act, args: [volume], flags: { host } }) => act.detachDisk({ volume, host }),
  },
  "fence unfence": named("Unfence", (a, node) => a.unfenceNode(node)),
  fence_manual: {
    label: "Confirm the reset",
    operands: 1,
    open: async (c) => c.act.confirmFence(await fenceOf(c, c.args[0])),
  },
  "fs grow": onFilesystem("Grow", (a, fs) => a.growFilesystem(fs), { flags: ["size"] }),
  "fs host add": onFilesystem("Mount", (a, fs) => a.mountFilesystem(fs), { field: "node" }),
  "fs host remove": named("Unmount", (a, fs, node) => a.unmountFilesystem(fs, node), { operands: 2 }),
  "fs remove": onFilesystem("Remove the filesystem", (a, fs) => a.removeFilesystem(fs)),
  "fs resume": named("Resume without a check", (a, fs) => a.resumeFilesystem(fs)),
  "node evacuate": named("Evacuate", (a, node) => a.evacuateNode(node)),
  "node remove": named("Remove the node", (a, node) => a.removeNode(node)),
  "node replace": named("Replace the node", (a, node) => a.replaceNode(node), { flags: ["give-up"] }),
  "node standby": named("End the standby", (a, node) => a.standbyNode({ ...node, standby: true }), { needs: "off" }),
  "node undrain": named("Undrain", (a, node) => a.undrainNode(node)),
  "notify test": named("Send a test", (a, receiver) => a.testReceiver(receiver)),
  "portal rm": named("Remove the portal", (a, { name }, address) => a.removePortal({ node: name, address }), {
    operands: 2,
  }),
  "schedule add backup": {
    label: "Add a schedule",
    operands: 0,
    field: "name",
    needs: "volume",
    flags: ["when", "repository"],
    open: ({ act, flags }) => act.scheduleBackups({ volumes: [flags.volume] }),
  },
  "schedule add snapshot": {
    label: "Add a schedule",
    operands: 0,
    field: "name",
    needs: "volume",
    flags: ["when"],
    open: ({ act, flags }) => act.scheduleSnapshots({ volumes: [flags.volume] }),
  },
  "schedule run": onSchedule("Run now", (a, schedule) => a.runSchedule(schedule)),
  "schedule stop": onSchedule("Stop the run", (a, schedule) => a.stopSchedule(schedule)),
  "service freeze": named("Unfreeze", (a, service) => a.freezeService({ ...service, frozen: true }), { needs: "off" }),
  "service move": reading<api.Service>(apiPath.servicesByName)("Move the service", (a, s) => a.moveService(s), {
    field: "node",
  }),
  "service restart": named("Restart the service", (a, service) => a.restartService(service)),
  "service start": named("Start the service", (a, service) => a.startService(service)),
  "service stop": named("Stop the service", (a, service) => a.stopService(service)),
  "service unlock": { label: "Unlock services", operands: 0, open: ({ act }) => act.lockServices(false) },
  "share edit": reading<api.Share>(apiPath.sharesByName)("Edit the share", (a, share) => a.editShare(share), {
    flags: ["quota", "convert"],
  }),
  "snapshot quota": onVolume("Set the quota", (a, volume) => a.setSnapshotQuota(volume, { quota: 0 }), {
    field: "size",
  }),
  "snapshot remove": {
    label: "Remove the snapshot",
    operands: 2,
    open: async ({ act, get, args }) =>
      act.removeSnapshot(await get(apiPath.snapshotsByVolumeByName(args[0], args[1]))),
  },
  "token create": { label: "Add a node", operands: 0, flags: ["roles"], open: ({ act }) => act.addNode() },
  "volume accept": onVolume("Accept the volume", (a, volume) => a.acceptVolume(volume)),
  "volume delete": onVolume("Delete the volume", (a, volume) => a.deleteVolume(volume)),
  "volume handover": onVolume("Hand over", (a, volume) => a.handoverVolume(volume), { flags: ["to", "stay", "force"] }),
  "volume min-in-sync": onVolume("Lower the minimum", (a, volume) => a.setMinInSync(volume), { needs: "replicas" }),
  "volume recover": [
    {
      label: "Recover the volume",
      operands: 1,
      needs: "from",
      flags: ["as", "give-up", "replicas", "skip-damaged"],
      open: recoveryForm,
    },
    replicaChoice,
  ],
  "volume replica add": onVolume("Add a replica", (a, volume) => a.addReplica(volume), { field: "node" }),
  "volume replica remove": onVolume("Remove the replica", (a, volume, node) => a.removeReplica(volume, node), {
    operands: 2,
  }),
  "volume replica replace": onVolume("Move the replica", (a, volume, node) => a.replaceReplica(volume, node), {
    operands: 2,
    field: "node",
  }),
  "volume resize": onVolume("Resize", (a, volume) => a.resizeVolume(volume), { flags: ["size"] }),
  "volume verify": [
    replicaChoice,
    onVolume("Accept the blocks", (a, volume) => a.acceptBlocks(volume), { needs: "accept" }),
  ],
};

/** Remedy is the button for a suggested action. */
export interface Remedy {
  label: string;
  /** build returns the form, with the suggested arguments filled in. */
  build(context: Context): Promise<Action>;
}

/** remedyFor returns the button for a suggested action, or undefined if no form can take all of its arguments. */
export function remedyFor(advice: api.Action | undefined): Remedy | undefined {
  if (!advice) return undefined;
  const { args = [], flags = {}, placeholders = [] } = advice;
  const given = (text: string | undefined) => text !== undefined && !placeholders.includes(text);
  const form = [forms[advice.name] ?? []]
    .flat()
    .find(
      ({ operands, field, needs, choose, flags: others }) =>
        args.slice(0, operands).filter(given).length === operands &&
        args.length <= operands + (field ? 1 : 0) &&
        (!needs || (choose ? needs in flags : given(flags[needs]))) &&
        Object.keys(flags).every((flag) => flag === needs || others?.includes(flag)),
    );
  if (!form) return undefined;
  const build = async (context: Context) => {
    const action = await form.open({ ...context, args, flags });
    const fields = action.fields.map((field) => {
      const text = field.name === form.field ? args[form.operands] : flags[field.name.replaceAll("_", "-")];
      if (!given(text)) return field;
      // The field for a size needs a unit, and the server suggests bytes.
      const size = field.name === "size" && /^\d+$/.test(text) && sizeText(Number(text));
      return { ...field, advanced: false, initial: field.kind === "checkbox" ? "on" : size || text };
    });
    return { ...action, fields };
  };
  return { label: form.label, build };
}

/** further has an action for the problems whose advice names it only in words. */
const further: Partial<Record<api.ProblemCode, api.Action>> = {
  "cluster.no-arbiter": { name: "token create" },
  "volume.single-replica": { name: "volume replica add" },
  "filesystem.out-of-service": { name: "fs resume", last_resort: true },
};

/** actionsOf returns the actions that remedy a problem. */
export function actionsOf({ code, name, command_action: suggested }: api.Problem): api.Action[] {
  const other = code && further[code];
  return [...(suggested ? [suggested] : []), ...(other ? [{ ...other, args: name ? [name] : [] }] : [])];
}
