// The actions on nodes, their portals and the placement of replicas.

import type * as api from "../api.gen";
import * as apiPath from "../paths.gen";
import type { Action, Output } from "./action";
import { args, define, del, post } from "./define";
import { choices, labelChange, labelsField, type Named } from "./fields";
import { between, checkDuration, cut, durationText, parseDuration, words } from "./parse";

/** addNode creates a join token, and shows the command for the new node. */
export function addNode(): Action {
  return define<api.Token>({
    title: "Add a node",
    label: "Add node",
    description:
      "Install the Blockhouse package on the new machine. You then get a token and the command with which it joins.",
    role: "admin",
    fields: [
      { name: "uses", label: "Number of nodes", kind: "text", initial: "1", required: true, check: between(1, 64) },
      {
        name: "ttl",
        label: "Token lifetime",
        kind: "text",
        initial: "1h",
        required: true,
        advanced: true,
        check: checkDuration,
      },
      {
        name: "roles",
        label: "Allowed roles",
        kind: "multi",
        advanced: true,
        options: choices(["voter", "storage", "host", "witness"]),
        help: "The token allows all roles unless you select some.",
      },
    ],
    steps: (v) => ({
      args: args("token create", [], { uses: v.uses, ttl: v.ttl, roles: v.roles }),
      request: post<api.TokenCreate>(apiPath.tokens, {
        uses: Number(v.uses),
        ttl_ns: parseDuration(v.ttl),
        roles: words(v.roles),
      }),
    }),
    outcome: (_, token) => ({
      message: "The join token was created. It is shown only once.",
      outputs: joinOutputs(token),
    }),
  });
}

/** joinOutputs returns what the user must enter on a new node. */
function joinOutputs(token: api.Token): Output[] {
  return [
    // The command leaves out the token, which would remain in the shell's history.
    { label: "Run this command as root on the new node", text: `clusteradm join ${cut(token.join ?? "", "@")[1]}` },
    { label: "Enter this token at the prompt", text: token.secret ?? "" },
  ];
}

/** drainNode prepares a node for maintenance. */
export function drainNode(node: Named): Action {
  return define({
    title: `Drain node ${node.name}`,
    label: "Drain",
    description:
      "The primaries, the services and the Raft leadership move to other nodes. The node keeps its replicas and its vote. A volume whose only replica is on the node stays there, and goes down if you stop the node.",
    role: "operator",
    steps: () => ({
      args: args("node drain", [node.name]),
      request: post<api.NodeDrainSet>(apiPath.nodesByNameDrain(node.name), { on: true }),
    }),
    outcome: () => `Node ${node.name} is being drained. Stop it only when its own page says that this is safe.`,
  });
}

/** undrainNode ends the drain or the evacuation of a node. */
export function undrainNode(node: Named): Action {
  return define({
    title: `Undrain node ${node.name}`,
    label: "Undrain",
    description: "The node gets primaries, services and new replicas again. An unfinished evacuation stops.",
    role: "operator",
    steps: () => ({
      args: args("node undrain", [node.name]),
      request: post<api.NodeDrainSet>(apiPath.nodesByNameDrain(node.name), { on: false }),
    }),
    outcome: () => `Node ${node.name} is no longer drained.`,
  });
}

/** evacuateNode drains a node and moves its replicas away. */
export function evacuateNode(node: Named): Action {
  return define<api.Relocation>({
    title: `Evacuate node ${node.name}`,
    label: "Evacuate",
    description:
      "The node is drained, and each of its replicas moves to another node. A replica is removed only when its replacement is in sync.",
    role: "operator",
    steps: () => ({
      args: args("node evacuate", [node.name], { "no-wait": true }),
      request: post(apiPath.nodesByNameEvacuation(node.name)),
    }),
    outcome(_, { moves }) {
      const message = `Node ${node.name} is being evacuated. The Tasks page shows the progress.`;
      const blocked = moves?.find((m) => m.state === "blocked");
      if (!blocked) return message;
      return {
        message,
        warning: `the evacuation cannot finish yet, because of volume ${blocked.volume}: ${blocked.reason}`,
      };
    },
  });
}

/** standbyNode puts a node in standby, or ends its standby. */
export function standbyNode(node: Named & { standby?: boolean }): Action {
  const on = !node.standby;
  return define({
    title: on ? `Put node ${node.name} in standby` : `End the standby of node ${node.name}`,
    label: on ? "Standby" : "End standby",
    description: on
      ? "The services of the node move to other nodes. The node keeps serving its volumes."
      : "The node can run services again.",
    role: "operator",
    steps: () => ({
      args: args("node standby", [node.name], { off: !on }),
      request: post<api.NodeStandby>(apiPath.nodesByNameStandby(node.name), { on }),
    }),
    outcome: () => (on ? `Node ${node.name} is in standby.` : `Node ${node.name} can run services again.`),
  });
}

/** labelNode edits the labels of a node. */
export function labelNode(node: api.Node): Action {
  return define({
    title: `Labels of node ${node.name}`,
    label: "Edit labels",
    description:
      "The labels zone and rack define the failure domain. The cluster spreads the replicas of a volume across domains.",
    role: "operator",
    fields: [labelsField(node.labels, "zone=a\nrack=r1")],
    steps(v) {
      const { operands, set, remove } = labelChange(node.labels, v.labels);
      return {
        args: args("node label", [node.name, ...operands], { remove }),
        request: post<api.NodeLabels>(apiPath.nodesByNameLabels(node.name), { set, remove }),
      };
    },
    outcome: () => `The labels of node ${node.name} were saved.`,
  });
}

/** replaceNode removes a lost node with its replicas, and shows the command for the new machine. */
export function replaceNode(node: Named): Action {
  return define<api.NodeReplaced>({
    title: `Replace node ${node.name}`,
    label: "Replace",
    description:
      "Use this for a node that is dead or was reinstalled. Its replicas are rebuilt as soon as a node can take them.",
    role: "admin",
    danger: true,
    fields: [
      {
        name: "give_up",
        label: "Data to give up",
        kind: "text",
        help: "Leave this empty at first. If data would be lost with the node, the error lists what to enter here.",
      },
    ],
    confirm: { word: node.name, warning: "The cluster no longer admits the old machine, and gives up its replicas." },
    steps: (v) => ({
      args: args("node replace", [node.name], { "give-up": words(v.give_up).join(",") }),
      request: post<api.NodeReplace>(apiPath.nodesByNameReplace(node.name), { give_up: words(v.give_up) }),
    }),
    outcome: (_, { token, notes }) => ({
      message: `Node ${node.name} was removed. The new machine can join now.`,
      warning: notes?.join("\n"),
      outputs: token && joinOutputs(token),
    }),
  });
}

/** removeNode removes a node that has left or is fenced. */
export function removeNode(node: Named): Action {
  return define({
    title: `Remove node ${node.name}`,
    label: "Remove",
    description: "The node must have left the cluster or be fenced.",
    role: "admin",
    danger: true,
    confirm: {
      word: node.name,
      warning:
        "The cluster no longer admits the node. Its disk still has the cluster's keys, so erase the disk or rotate the keys.",
    },
    steps: () => ({ args: args("node remove", [node.name]), request: del(apiPath.nodesByName(node.name)) }),
    outcome: () => `Node ${node.name} was removed.`,
  });
}

/** rebalance starts the rebalance that GET /v1/rebalance/plan has returned. */
export function rebalance(plan: api.Relocation): Action {
  return define({
    title: "Rebalance the cluster",
    label: "Rebalance",
    description: `The plan spreads replicas and primaries across the nodes and failure domains. Number of moves: ${plan.moves?.length ?? 0}.`,
    role: "operator",
    steps: () => ({
      args: args("cluster rebalance", [], { "no-wait": true }),
      request: post<api.RebalanceStart>(apiPath.rebalance, { plan: plan.plan }),
    }),
    outcome: () => "The rebalance has started. The Tasks page shows its progress.",
  });
}

/** stopRebalance stops the running rebalance. */
export function stopRebalance(): Action {
  return define({
    title: "Stop the rebalance",
    label: "Stop rebalance",
    description: "Moves that have already started still finish.",
    role: "operator",
    steps: () => ({ args: args("cluster rebalance", [], { stop: true }), request: del(apiPath.rebalance) }),
    outcome: () => "The rebalance was stopped.",
  });
}

/** configureSelfHealing changes the settings of self-healing. */
export function configureSelfHealing(now: api.SelfHealing): Action {
  return define({
    title: "Configure self-healing",
    label: "Configure",
    description:
      "The cluster rebuilds a lost replica on another node. It removes the lost replica only when the new one is in sync.",
    role: "admin",
    fields: [
      {
        name: "enabled",
        label: "Rebuild lost replicas automatically",
        kind: "checkbox",
        initial: now.enabled ? "on" : "",
      },
      {
        name: "delay",
        label: "Delay",
        kind: "text",
        required: true,
        initial: durationText(now.delay_ns),
        help: "Choose a time that is longer than a reboot of a node.",
        check: checkDuration,
      },
      {
        name: "parallel",
        label: "Replicas to copy at a time",
        kind: "text",
        required: true,
        initial: String(now.parallel),
        help: "This limit also applies to rebalances and evacuations.",
        check: between(1, 1000),
      },
    ],
    steps: (v) => ({
      args: args("cluster self-heal", [v.enabled ? "on" : "off"], { delay: v.delay, parallel: v.parallel }),
      request: post<api.SelfHealingSet>(apiPath.selfHealing, {
        enabled: !!v.enabled,
        delay_ns: parseDuration(v.delay),
        parallel: Number(v.parallel),
      }),
    }),
    outcome: (v) => `Self-healing is ${v.enabled ? "on" : "off"}.`,
  });
}

/** addPortal adds an iSCSI portal to a node. */
export function addPortal(node: Named): Action {
  return define<api.Portal>({
    title: `Add a portal to node ${node.name}`,
    label: "Add portal",
    description: "The node accepts iSCSI logins at this address. No restart is needed.",
    role: "operator",
    fields: [{ name: "address", label: "Address", kind: "text", required: true, placeholder: "192.0.2.11:3260" }],
    steps: (v) => ({
      args: args("portal add", [node.name, v.address]),
      request: post<api.PortalAdd>(apiPath.portals, { node: node.name, address: v.address }),
    }),
    outcome: (v, portal) => ({
      message: `Portal ${v.address} was added.`,
      warning: portal.error && `The portal is not open yet: ${portal.error}`,
    }),
  });
}

/** removePortal removes a portal that addPortal has added. */
export function removePortal(portal: Pick<api.Portal, "node" | "address">): Action {
  return define({
    title: `Remove portal ${portal.address} from node ${portal.node}`,
    label: "Remove portal",
    description: "Existing sessions stay open.",
    role: "operator",
    danger: true,
    confirm: { word: portal.node, warning: "Initiators can no longer log in at this address." },
    steps: () => ({
      args: args("portal rm", [portal.node, portal.address]),
      request: del(apiPath.portalsByNodeByAddress(portal.node, portal.address)),
    }),
    outcome: () => `Portal ${portal.address} was removed.`,
  });
}

/** activateFormat completes a rolling upgrade of the named cluster. */
export function activateFormat(format: api.Format, cluster: string): Action {
  return define({
    title: `Activate cluster format ${format.possible}`,
    label: "Activate format",
    description: "The features of the new version become available.",
    role: "admin",
    danger: true,
    confirm: {
      word: cluster,
      warning: "This step cannot be undone. The cluster then no longer admits a node that runs an older version.",
    },
    steps: () => ({ args: args("upgrade run"), request: post(apiPath.upgrade) }),
    outcome: () => `Cluster format ${format.possible} is active.`,
  });
}

/** restartWorkers restarts the workers of a node that still run the old version. */
export function restartWorkers(node: Named): Action {
  return define({
    title: `Restart the old workers of node ${node.name}`,
    label: "Restart workers",
    description: "The node hands its volumes over to other nodes and restarts its workers. Services keep running.",
    role: "admin",
    fields: [{ name: "pause", label: "Accept a short pause of volumes that have one replica", kind: "checkbox" }],
    steps: (v) => ({
      args: args("upgrade restart-workers", [node.name], { "allow-pause": !!v.pause }),
      request: post<api.WorkerRestart>(apiPath.upgradeWorkersByName(node.name), { allow_pause: !!v.pause }),
    }),
    outcome: () => `The workers of node ${node.name} were restarted.`,
  });
}
