// The actions of fencing.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Outcome } from "./action";
import { args, define, del, post } from "./define";
import { choices, type Named, nameField, reasonField } from "./fields";
import { checkDuration, checkPairs, cut, durationText, lines, pairsText, parseDuration, parsePairs } from "./parse";

/** confirmFence confirms manually that a lost node was reset. It applies only to the fence that was shown. */
export function confirmFence(fence: Pick<api.Fence, "node" | "epoch">): Action {
  return define({
    title: `Confirm that ${fence.node} was reset`,
    label: "Confirm reset",
    description: `Confirm only after you have verified that ${fence.node} is powered off or was reset. The other nodes then take over its locks, journals and services.`,
    role: "admin",
    danger: true,
    fields: [reasonField("What did you do?", "Pulled both power cables")],
    confirm: {
      word: "absolutely",
      warning: `About to override fencing for ${fence.node}. Improper use of this command can cause severe file system damage.`,
    },
    steps: (v) => ({
      args: args("fence_manual", [fence.node], { reason: v.reason }),
      request: post<api.FenceAck>(apiPath.fenceAck, {
        node: fence.node,
        epoch: fence.epoch,
        reason: v.reason,
        confirm: v.confirm,
      }),
    }),
    outcome: () => `The fence of ${fence.node} is confirmed.`,
  });
}

/** fenceNode evicts a running node and fences it. cost says what the loss of the node costs. */
export function fenceNode(node: Pick<api.Node, "name" | "incarnation">, cost = ""): Action {
  return define({
    title: `Fence node ${node.name}`,
    label: "Fence",
    description:
      "The cluster evicts the node and fences it like a failed node. For planned maintenance, drain the node instead.",
    role: "admin",
    subject: {
      path: apiPath.nodesByName(node.name),
      same: (now: api.Node) => now.incarnation === node.incarnation,
      change: `node ${node.name} has rejoined the cluster`,
    },
    danger: true,
    fields: [
      reasonField("Reason", "The node hangs"),
      { name: "keep_out", label: "Keep the node out until it is unfenced", kind: "checkbox" },
    ],
    confirm: { word: node.name, warning: `Everything that runs on the node is stopped. ${cost}`.trim() },
    steps: (v) => ({
      args: args("fence run", [node.name], { confirm: node.name, reason: v.reason, "keep-out": !!v.keep_out }),
      request: post<api.FenceRun>(apiPath.fenceRun, {
        node: node.name,
        reason: v.reason,
        confirm: v.confirm,
        keep_out: !!v.keep_out,
      }),
    }),
    outcome: () => `Node ${node.name} is evicted and being fenced.`,
  });
}

function deviceResults(tested: api.FenceTested, success: string): Outcome {
  const text = (tested.results ?? [])
    .map((r) => `${r.ok ? "ok    " : "FAILED"} ${[r.method, r.device].filter(Boolean).join(" ")}: ${r.text}`)
    .join("\n");
  return {
    message: tested.ok ? success : `The check of ${tested.node} has finished.`,
    warning: tested.ok ? undefined : "At least one fence method has failed.",
    outputs: text ? [{ label: `Results, as seen from ${tested.by}`, text }] : undefined,
  };
}

/** testFence queries the fence devices of a node without fencing it. */
export function testFence(node: Named): Action {
  return define<api.FenceTested>({
    title: `Test the fencing of ${node.name}`,
    label: "Test",
    description: "Another node queries the status of each fence device. The node keeps running.",
    role: "admin",
    steps: () => ({
      args: args("fence test", [node.name]),
      request: post<api.FenceTest>(apiPath.fenceTest, { node: node.name }),
    }),
    outcome: (_, tested) => deviceResults(tested, `All fence methods of ${node.name} passed the test.`),
  });
}

/** unfenceNode restores a fenced node's access to the storage. */
export function unfenceNode(node: Named): Action {
  return define<api.FenceTested>({
    title: `Unfence node ${node.name}`,
    label: "Unfence",
    description:
      "A node that was kept out may rejoin. A member switches on those of its fence devices that require unfencing.",
    role: "admin",
    steps: () => ({
      args: args("fence unfence", [node.name]),
      request: post<api.Unfence>(apiPath.fenceUnfence, { node: node.name }),
    }),
    outcome: (_, tested) => deviceResults(tested, `Node ${node.name} may use the storage.`),
  });
}

/** isSecret reports whether an option of a fence agent is secret, as Secret in package fence/agent does. */
function isSecret(option: string): boolean {
  return /passw|secret|token|community|_kg|api_?key|private_key/i.test(option) && !/_(script|file)$/i.test(option);
}

/** setFenceDevice adds a fence device, or replaces the given device. */
export function setFenceDevice(old?: api.FenceDevice): Action {
  return define({
    title: old ? `Edit fence device ${old.name}` : "Add a fence device",
    label: old ? "Edit device" : "Add device",
    description:
      "The agent must be installed on every node. A device is used only after you add it to the fence methods of a node.",
    role: "admin",
    fields: [
      ...(old ? [] : [nameField("bmc2")]),
      {
        name: "agent",
        label: "Fence agent",
        kind: "text",
        required: true,
        initial: old?.agent,
        placeholder: "fence_ipmilan",
        options: choices([
          "fence_ipmilan",
          "fence_redfish",
          "fence_apc_snmp",
          "fence_virsh",
          "fence_vmware_rest",
          "fence_pve",
        ]),
      },
      {
        name: "params",
        label: "Options",
        kind: "lines",
        initial: pairsText(old?.params),
        placeholder: "ip=192.0.2.102\nusername=admin\nlanplus=1",
        help: "Enter one KEY=VALUE on each line, with the names in the agent's man page.",
        check(text) {
          if (/^\s*passw(or)?d=/m.test(text)) return "Enter the password in its own field.";
          if (/[=:%]\*\*\*/.test(text)) return "Replace *** with the password that it hides.";
          return checkPairs(text);
        },
      },
      {
        name: "password",
        label: "Password",
        kind: "password",
        required: old?.has_secrets,
        help: "The cluster stores the password encrypted, and never shows it.",
      },
      {
        name: "from",
        label: "Reachable only from",
        kind: "multi",
        advanced: true,
        initial: old?.executors?.join(","),
        source: { path: apiPath.nodes, option: (n: Named) => ({ value: n.name, label: n.name }) },
      },
      {
        name: "timeout",
        label: "Timeout of one action",
        kind: "text",
        advanced: true,
        placeholder: "60s",
        initial: durationText(old?.timeout_ns),
        check: checkDuration,
      },
    ],
    confirm: old?.has_secrets
      ? {
          word: old.name,
          warning:
            "All stored secret options are replaced. If the device has others than the password, such as community or snmp_priv_passwd, enter them again under Options, or fencing will fail.",
        }
      : undefined,
    steps: (v) => ({
      args: args("fence device add", [old?.name ?? v.name, v.agent], {
        set: lines(v.params).filter((line) => !isSecret(cut(line, "=")[0])),
        "secret-file": [...Object.keys(parsePairs(v.params)).filter(isSecret), ...(v.password ? ["password"] : [])].map(
          (name) => `${name}=${name}.txt`,
        ),
        from: v.from,
        timeout: v.timeout,
        replace: !!old,
      }),
      request: post<api.FenceDeviceSet>(apiPath.fenceDevices, {
        name: old?.name ?? v.name,
        agent: v.agent,
        params: { ...parsePairs(v.params), ...(v.password ? { password: v.password } : {}) },
        executors: v.from ? v.from.split(",") : [],
        timeout_ns: parseDuration(v.timeout),
        replace: !!old,
      }),
    }),
    outcome: (v) => `Fence device ${old?.name ?? v.name} was saved.`,
  });
}

/** removeFenceDevice removes a fence device that no method uses. */
export function removeFenceDevice(device: Named): Action {
  return define({
    title: `Remove fence device ${device.name}`,
    label: "Remove",
    description: "No node may have the device in its fence methods.",
    role: "admin",
    danger: true,
    confirm: { word: device.name, warning: "The options and the password of the device are lost." },
    steps: () => ({
      args: args("fence device rm", [device.name]),
      request: del(apiPath.fenceDevicesByName(device.name)),
    }),
    outcome: () => `Fence device ${device.name} was removed.`,
  });
}

/** methodText returns a fence method in the syntax of clusteradm. */
export function methodText(method: api.FenceMethod): string {
  return `${method.name}=${(method.uses ?? []).map((u) => (u.plug ? `${u.device}:${u.plug}` : u.device)).join(",")}`;
}

function parseMethod(text: string): api.FenceMethod {
  const [name, uses] = cut(text, "=");
  return { name, uses: uses.split(",").map((use) => ({ device: cut(use, ":")[0], plug: cut(use, ":")[1] })) };
}

/** setFenceMethods replaces the fence methods of a node. */
export function setFenceMethods(node: string, old?: api.FenceMethods): Action {
  const methods = old?.methods ?? [];
  const imported = methods.some((m) => m.uses?.some((u) => u.action || u.delay_ns || pairsText(u.params)));
  return define({
    title: `Fence methods of ${node}`,
    label: "Set methods",
    description:
      "The methods are tried in order, after target-level fencing. All devices of a method must succeed." +
      (imported
        ? " The current methods have further options from a cluster.conf, which are lost if you save them here."
        : ""),
    role: "admin",
    danger: imported,
    fields: [
      {
        name: "methods",
        label: "Methods",
        kind: "lines",
        initial: methods.map(methodText).join("\n"),
        placeholder: "ipmi=bmc2\npdu=pdu1:4,pdu2:4",
        help: "Enter one NAME=DEVICE[:PLUG],… on each line. Leave the field empty to remove all methods.",
        check(text) {
          const invalid = lines(text).find((l) => !/^[^\s=]+=[^\s,:]+(:[^,]+)?(,[^\s,:]+(:[^,]+)?)*$/.test(l));
          return invalid && `The line "${invalid}" must have the form NAME=DEVICE or NAME=DEVICE:PLUG,DEVICE:PLUG.`;
        },
      },
      {
        name: "off",
        label: "Leave the node powered off",
        kind: "checkbox",
        initial: old?.off ? "on" : "",
        when: (v) => v.methods.trim() !== "",
      },
    ],
    steps: (v) => ({
      args: args(v.methods ? "fence method set" : "fence method clear", [node, ...lines(v.methods)], { off: !!v.off }),
      request: post<api.FenceMethods>(apiPath.fenceMethods, {
        node,
        methods: lines(v.methods).map(parseMethod),
        off: !!v.off,
      }),
    }),
    outcome: () => `The fence methods of ${node} were saved.`,
  });
}
