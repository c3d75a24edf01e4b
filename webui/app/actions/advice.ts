// The forms for the actions that the server suggests in errors and problems.

import type * as api from "../api.gen";
import type { Action } from "./action";
import { route } from "./define";
import { unfenceNode } from "./fencing";
import { growFilesystem, mountFilesystem } from "./filesystems";
import { detachDisk } from "./hosts";
import { evacuateNode, replaceNode, standbyNode, undrainNode } from "./nodes";
import { sizeText } from "./parse";
import { freezeService, lockServices, startService, stopService } from "./services";
import { disallowInitiator } from "./targets";
import {
  addReplica,
  deleteVolume,
  forcePromote,
  handoverVolume,
  removeReplica,
  replaceReplica,
  resizeVolume,
} from "./volumes";

/** Get reads a document from the API. */
type Get = <T>(path: string) => Promise<T>;

interface Form {
  /** operands is the number of leading operands that select the object. */
  operands: number;
  /** field is the field for one more operand. */
  field?: string;
  /** needs is a flag without which the form would do something else than the command. */
  needs?: string;
  /** flags are the other flags that the form has. The field for --give-up is give_up. */
  flags?: string[];
  open(args: string[], get: Get, flags: Record<string, string>): Action | Promise<Action>;
}

const named = (form: (object: { name: string }) => Action, rest?: Partial<Form>): Form => ({
  operands: 1,
  open: ([name]) => form({ name }),
  ...rest,
});

const onVolume = (form: (volume: api.Volume, node: string) => Action, rest?: Partial<Form>): Form => ({
  operands: 1,
  open: async ([name, node], get) => form(await get(route`/v1/volumes/${name}`), node),
  ...rest,
});

const onFilesystem = (form: (fs: api.ManagedFilesystem) => Action, rest: Partial<Form>): Form => ({
  operands: 1,
  open: async ([name], get) => form(await get(route`/v1/managed-filesystems/${name}`)),
  ...rest,
});

/** forms has the form for each action, by the action's name. */
export const forms: Record<string, Form | undefined> = {
  "acl remove": { operands: 2, open: ([target, entry]) => disallowInitiator(target, entry) },
  "disk detach": { operands: 1, needs: "host", open: ([volume], _, { host }) => detachDisk({ volume, host }) },
  "fence unfence": named(unfenceNode),
  "fs grow": onFilesystem(growFilesystem, { flags: ["size"] }),
  "fs host add": onFilesystem(mountFilesystem, { field: "node" }),
  "node evacuate": named(evacuateNode),
  "node replace": named(replaceNode, { flags: ["give-up"] }),
  "node standby": named((node) => standbyNode({ ...node, standby: true }), { needs: "off" }),
  "node undrain": named(undrainNode),
  "service freeze": named((service) => freezeService({ ...service, frozen: true }), { needs: "off" }),
  "service start": named(startService),
  "service stop": named(stopService),
  "service unlock": { operands: 0, open: () => lockServices(false) },
  "volume delete": onVolume(deleteVolume),
  "volume force-promote": onVolume(forcePromote, { flags: ["node"] }),
  "volume handover": onVolume(handoverVolume, { flags: ["to", "stay", "force"] }),
  "volume replica add": onVolume(addReplica, { field: "node" }),
  "volume replica remove": onVolume(removeReplica, { operands: 2 }),
  "volume replica replace": onVolume(replaceReplica, { operands: 2, field: "node" }),
  "volume resize": onVolume(resizeVolume, { flags: ["size"] }),
};

/**
 * formFor returns a function that builds the form for a suggested action, with its arguments filled
 * in. It returns undefined if no form can take all of the arguments.
 */
export function formFor(advice: api.Action | undefined): ((get: Get) => Promise<Action>) | undefined {
  const form = advice && forms[advice.name];
  if (!form) return undefined;
  const { args = [], flags = {}, placeholders = [] } = advice;
  const given = (text: string | undefined) => text !== undefined && !placeholders.includes(text);
  const fits =
    args.slice(0, form.operands).filter(given).length === form.operands &&
    args.length <= form.operands + (form.field ? 1 : 0) &&
    (!form.needs || given(flags[form.needs])) &&
    Object.keys(flags).every((flag) => flag === form.needs || form.flags?.includes(flag));
  if (!fits) return undefined;
  return async (get) => {
    const action = await form.open(args, get, flags);
    const fields = action.fields.map((field) => {
      const text = field.name === form.field ? args[form.operands] : flags[field.name.replaceAll("_", "-")];
      if (!given(text)) return field;
      // The field for a size needs a unit, and the server suggests bytes.
      const size = field.name === "size" && /^\d+$/.test(text) && sizeText(Number(text));
      return { ...field, advanced: false, initial: field.kind === "checkbox" ? "on" : size || text };
    });
    return { ...action, fields };
  };
}
