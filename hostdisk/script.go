package hostdisk

import (
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
)

// Script is what Attach does to get the device, for the shell of a host on which nothing of ours runs.
// It has the secret of the disk in it.
func Script(g *api.DiskGrant) string {
	var b strings.Builder
	fmt.Fprintf(&b, `#!/bin/sh
# The disk %s for %s: run this there, as root. It needs open-iscsi and multipath-tools.
set -e
umask 077
mkdir -p /etc/multipath/conf.d
cat >%s <<'END'
%sEND
cat >%[7]s <<'END'
%[8]sEND
iscsiadm -m iface -I %[5]s -o new >/dev/null 2>&1 || true
iscsiadm -m iface -I %[5]s -o update -n iface.initiatorname -v %[6]s
for portal in`, g.Volume, g.Host, multipathFile, multipathShared(), iface, g.Initiator,
		multipathFileOf(g.WWID), multipathDisk(g.WWID))
	for _, p := range g.Portals {
		fmt.Fprintf(&b, " %s,%d", p.Address, p.Group)
	}
	fmt.Fprintf(&b, "; do\n\tn=\"iscsiadm -m node -T %s -p $portal -I %s\"\n\t$n -o new\n", g.Target, iface)
	for _, l := range settings(g) {
		if l[0] == "node.startup" {
			l[1] = "automatic"
		}
		if l[1] == "" {
			fmt.Fprintf(&b, "\t$n -o update -n '%s' -v '' 2>/dev/null || true\n", l[0])
			continue
		}
		fmt.Fprintf(&b, "\t$n -o update -n '%s' -v '%s'\n", l[0], l[1])
	}
	fmt.Fprintf(&b, `	$n -l || echo "no path over $portal yet" >&2
done
multipathd reconfigure
sleep 2
for disk in /dev/disk/by-path/*%s-lun-%d; do
	multipath -a "$(readlink -f "$disk")"
	multipathd add path "$(basename "$(readlink -f "$disk")")"
done
echo %s
`, g.Target, g.LUN, byID(g.WWID))
	return b.String()
}
