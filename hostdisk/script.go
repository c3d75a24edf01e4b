package hostdisk

import (
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// secretSetting is the setting of an open-iscsi record that holds the CHAP secret.
const secretSetting = "node.session.auth.password"

// secretScript writes the CHAP secret into the target's records under open-iscsi's lock, because
// every user can read the arguments of iscsiadm.
const secretScript = `lock=%[1]s
mkdir -p "${lock%%/*}"
touch "$lock"
tries=0
until ln "$lock" "$lock.write" 2>/dev/null; do
	tries=$((tries + 1))
	[ $tries -lt 30 ] || { echo "another process holds $lock.write: run this script again later" >&2; exit 1; }
	sleep 1
done
trap 'rm -f "$lock.write"' EXIT
found=
for record in %[2]s/nodes/%[4]s/*/%[5]s %[3]s/nodes/%[4]s/*/%[5]s; do
	[ -f "$record" ] || continue
	found=yes
	{
		sed -e '/^%[6]s *=/d' -e '/^# END RECORD/d' "$record"
		cat <<'END'
%[6]s = %[7]s
# END RECORD
END
	} >"$record.new"
	sync "$record.new"
	mv "$record.new" "$record"
done
rm -f "$lock.write"
trap - EXIT
[ -n "$found" ] || { echo "open-iscsi has no record of %[4]s in %[2]s or %[3]s" >&2; exit 1; }
`

// setupCheck stops the script before it changes anything if multipathd could not start. The script
// may run on any distribution, and only RHEL's multipath package has the program mpathconf.
var setupCheck = fmt.Sprintf(`if [ ! -e %[1]s ] && command -v mpathconf >/dev/null; then
	echo "multipathd does not start without %[1]s: run %[2]s" >&2
	exit 1
fi
`, multipathMainFile, distro.RHEL.Layout().MultipathSetup)

// Script returns a shell script that attaches a disk on a host without clusteradm. The script
// contains the CHAP secret of the disk.
func Script(g *api.DiskGrant) string {
	var b strings.Builder
	fmt.Fprintf(&b, `#!/bin/sh
# Attaches disk %s to host %s. Run it on that host as root. Requires open-iscsi and multipath-tools.
set -e
umask 077
%[11]smkdir -p /etc/multipath/conf.d /etc/udev/rules.d
cat >%[3]s <<'END'
%[4]sEND
cat >%[7]s <<'END'
%[8]sEND
if multipath -t 2>/dev/null | grep -qE '%[14]s'; then
	sed -i 's/flush_on_last_del no/flush_on_last_del unused/' %[7]s
fi
cat >%[9]s <<'END'
%[10]sEND
udevadm control --reload || true
iscsiadm -m iface -I %[5]s -o new >/dev/null 2>&1 || true
# The record names no transport, so that the discovery of other targets does not use it.
for record in %[12]s/ifaces/%[5]s %[13]s/ifaces/%[5]s; do
	[ ! -f "$record" ] || cat >"$record" <<'END'
iface.iscsi_ifacename = %[5]s
iface.initiatorname = %[6]s
END
done
`, g.Volume, g.Host, multipathFile, multipathShared(), iface, g.Initiator,
		multipathFileOf(g.WWID), multipathDisk(g.WWID, "no"), flushRuleFile, flushRule, setupCheck,
		openiscsi.Dir, openiscsi.RecordDir, newFlushValues)
	loop := "for portal in"
	for _, p := range g.Portals {
		loop += fmt.Sprintf(" %s,%d", p.Address, p.Group)
	}
	loop += fmt.Sprintf("; do\n\tn=\"iscsiadm -m node -T %s -p $portal -I %s\"\n", g.Target, iface)
	b.WriteString(loop + "\t$n -o new\n")
	for _, l := range settings(g) {
		if l[0] == secretSetting {
			continue
		}
		if l[0] == "node.startup" {
			l[1] = "automatic"
		}
		if l[1] == "" {
			fmt.Fprintf(&b, "\t$n -o update -n '%s' -v '' 2>/dev/null || true\n", l[0])
			continue
		}
		fmt.Fprintf(&b, "\t$n -o update -n '%s' -v '%s'\n", l[0], l[1])
	}
	b.WriteString("done\n")
	fmt.Fprintf(&b, secretScript, openiscsi.RecordLock, openiscsi.Dir, openiscsi.RecordDir, g.Target, iface,
		secretSetting, g.Secret)
	b.WriteString(advice.Shell("multipath -a %s", g.WWID) + " >/dev/null || true\n") // as reserveForMultipath does
	b.WriteString(loop)
	fmt.Fprintf(&b, `	$n -l || echo "cannot log in to $portal yet" >&2
done
multipathd reconfigure
tries=0
until udevadm settle -t 30 || true; ls /dev/disk/by-path/*%[1]s-lun-%[2]d >/dev/null 2>&1; do
	tries=$((tries + 1))
	[ $tries -lt 30 ] || { echo "the disk has not appeared: check iscsiadm -m session -P 3" >&2; exit 1; }
	sleep 1
done
for disk in /dev/disk/by-path/*%[1]s-lun-%[2]d; do
	multipath -a "$(readlink -f "$disk")"
	multipathd add path "$(basename "$(readlink -f "$disk")")"
done
echo %[3]s
`, g.Target, g.LUN, byID(g.WWID))
	return b.String()
}
