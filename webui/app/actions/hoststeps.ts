// What a host must do to use a LUN through a failover. cli/verbs/lunhost.go prints the same commands.

import type * as api from "../api.gen";
import { type Output, quote } from "./action";

const multipathConf = `mkdir -p /etc/multipath/conf.d
cat >/etc/multipath/conf.d/blockhouse.conf <<'END'
devices {
  device {
    vendor "BLKHOUSE"
    product ".*"
    path_grouping_policy group_by_prio
    prio alua
    path_checker tur
    failback immediate
    fast_io_fail_tmo 3
    no_path_retry queue
  }
}
END`;

/** hostSteps returns the portals and the commands with which a host logs in to a LUN of a target. */
export function hostSteps(lun: api.LUN | undefined, target: Pick<api.Target, "addresses" | "incoming">): Output[] {
  // The URLs list the floating addresses first, and then the nodes that can serve the volume.
  const portals = lun?.urls?.map((url) => url.split("/")[2]) ?? [];
  if (!lun || portals.length === 0) return [];
  const floating = !!target.addresses?.length;
  const portal = quote(portals[0]);
  const node = `iscsiadm -m node -T ${quote(lun.target)}${floating ? ` -p ${portal}` : ""}`;
  const commands = [
    ...(target.incoming?.length ? ["# The target requires CHAP. Set node.session.auth.* in iscsid.conf first."] : []),
    ...(floating ? [] : [multipathConf, `multipath -a ${quote(lun.wwid)}`, "multipathd reconfigure"]),
    `iscsiadm -m discovery -t sendtargets -p ${portal} -o new`,
    `${node} -o update -n node.startup -v automatic`,
    `${node} --login || ${node} --rescan`,
    `# The disk is /dev/disk/by-id/${floating ? "scsi" : "dm-uuid-mpath"}-${lun.wwid}`,
  ];
  return [
    floating
      ? { label: "Add this portal to the initiator", text: portals[0] }
      : { label: "Add these portals to the initiator, and enable multipath", text: portals.join("\n") },
    { label: "Log in to this target", text: lun.target },
    {
      label: `On Linux with open-iscsi${floating ? "" : " and multipath-tools"}, run these commands as root instead`,
      text: commands.join("\n"),
    },
  ];
}
