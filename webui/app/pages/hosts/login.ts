// The commands with which a Linux host logs in to a target.

import { quote } from "../../actions/action";
import type { Target } from "../../api.gen";

/** loginCommands returns the commands for open-iscsi. They have placeholders for the CHAP secrets. */
export function loginCommands(
  { iqn, incoming, outgoing }: Pick<Target, "iqn" | "incoming" | "outgoing">,
  portal: string,
) {
  const node = `iscsiadm -m node -T ${quote(iqn)}`;
  const settings: Record<string, string> = incoming?.length
    ? {
        authmethod: "CHAP",
        username: incoming.length === 1 ? incoming[0] : "ACCOUNT",
        password: "SECRET",
        ...(outgoing && { username_in: outgoing, password_in: "TARGET_SECRET" }),
      }
    : {};
  return [
    `iscsiadm -m discovery -t sendtargets -p ${quote(portal)}`,
    ...Object.entries(settings).map(
      ([key, value]) => `${node} -o update -n node.session.auth.${key} -v ${quote(value)}`,
    ),
    `${node} --login`,
  ].join("\n");
}
