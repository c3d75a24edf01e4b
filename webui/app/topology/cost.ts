// Describes what the loss of a node would cost. Nothing here touches the DOM.

import type { Node, Service } from "../api.gen";
import { plural } from "../format";
import type { Impact } from "./model";

/** NodeImpact is an Impact with the names of the services that run on the node. */
export type NodeImpact = Impact & { services: string[] };

/** Cost is the text about the loss of a node, with its severity. */
export interface Cost {
  tone: "ok" | "warn" | "bad";
  text: string;
}

/** namedServices limits the names in a text. Further services are only counted. */
const namedServices = 5;

/** servicesOn returns the names of the services that a node runs. A lost service belongs to an earlier incarnation. */
export function servicesOn(node: Pick<Node, "name">, services: Pick<Service, "name" | "node" | "state">[]): string[] {
  return services.filter((s) => s.node === node.name && s.state !== "lost").map((s) => s.name);
}

/** storageCost describes the worst consequence for the quorum and the volumes. */
function storageCost({ quorum, down, shared, single }: Impact): Cost {
  if (quorum) return { tone: "bad", text: "The cluster loses quorum and stops." };
  if (down > 0) return { tone: "bad", text: `${plural(down, "volume goes", "volumes go")} down.` };
  if (shared > 0)
    return {
      tone: "warn",
      text: `${plural(shared, "volume on shared disks is", "volumes on shared disks are")} down until the node is reset.`,
    };
  if (single > 0) return { tone: "warn", text: `${plural(single, "volume is", "volumes are")} left with one replica.` };
  return { tone: "ok", text: "All volumes stay available." };
}

/** costOf describes the worst consequence of the loss of a node for the storage, and names the node's services. */
export function costOf(impact: NodeImpact): Cost {
  const { tone, text } = storageCost(impact);
  const { services } = impact;
  if (services.length === 0) return { tone, text };
  const more = services.length - namedServices;
  const names = services.slice(0, namedServices).join(", ") + (more > 0 ? ` and ${more} more` : "");
  const subject = services.length === 1 ? `Service ${names} is` : `Services ${names} are`;
  const until = impact.quorum ? "" : " until another node takes over";
  return { tone: tone === "ok" ? "warn" : tone, text: `${text} ${subject} down${until}.` };
}
