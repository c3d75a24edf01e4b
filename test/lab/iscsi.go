package lab

import (
	"fmt"
	"strings"
)

// StartInitiator sets the guest's initiator name and starts open-iscsi's daemon with an empty
// record database.
func (g *Guest) StartInitiator(name string) {
	g.t.Helper()
	g.MustRun(fmt.Sprintf(`rm -rf /etc/iscsi/nodes /etc/iscsi/send_targets /etc/iscsi/initiatorname.iscsi
echo InitiatorName=%s >/etc/iscsi/initiatorname.iscsi`, name))
	g.StartISCSID()
}

// StartISCSID starts open-iscsi's daemon without changing the files in /etc/iscsi. The daemon logs
// to /run/iscsid.log.
func (g *Guest) StartISCSID() {
	g.t.Helper()
	g.MustRun(`modprobe -a iscsi_tcp sd_mod sg
mkdir -p /run/lock/iscsi
iscsid -f >/run/iscsid.log 2>&1 &
for i in $(seq 1200); do
	if grep -q ISCSIADM_ABSTRACT_NAMESPACE /proc/net/unix; then exit 0; fi
	sleep 0.05
done
cat /run/iscsid.log; exit 1`)
}

// StartMultipath starts udevd and multipathd, which a host runs in addition to open-iscsi when it
// attaches disks.
func (g *Guest) StartMultipath() {
	g.t.Helper()
	// multipathd finds disks through udev's database. Without SYSTEMD_IGNORE_CHROOT, udevd does
	// nothing in a chroot.
	g.MustRun(`export SYSTEMD_IGNORE_CHROOT=1
rm -rf /etc/multipath.conf /etc/multipath /run/systemd/system
/lib/systemd/systemd-udevd --daemon
udevadm trigger --subsystem-match=block --action=add
udevadm settle -t 30
multipathd -d -s >/run/multipathd.log 2>&1 &
for i in $(seq 1200); do grep -q storage/multipathd /proc/net/unix && exit 0; sleep 0.05; done
cat /run/multipathd.log; exit 1`)
}

// Discover runs a SendTargets discovery at the portal, which is an address with an optional port.
// It returns iscsiadm's output lines, each of the form "ADDRESS:PORT,GROUP NAME".
func (g *Guest) Discover(portal string) []string {
	g.t.Helper()
	return strings.Split(strings.TrimSpace(g.MustRun("iscsiadm -m discovery -t sendtargets -p "+portal)), "\n")
}

// Login logs in to a discovered target at one portal, waits for the given number of disks, and
// returns the new session's block devices (/dev/sda, ...).
func (g *Guest) Login(target, portal string, disks int) []string {
	g.t.Helper()
	g.MustRun(fmt.Sprintf("iscsiadm -m node -T %s -p %s -l", target, portal))
	return g.Disks(target, portal, disks)
}

// Disks waits until a session has the given number of block devices and returns them. It polls
// sysfs because the guest does not run udev.
func (g *Guest) Disks(target, portal string, disks int) []string {
	g.t.Helper()
	// Poll with bash builtins, because starting a process for each check would take longer than the
	// devices take to appear.
	out := g.MustRun(fmt.Sprintf(`devs=()
for i in $(seq 1200); do
	for s in /sys/class/iscsi_session/session*; do
		read -r name <$s/targetname || continue
		[ "$name" = %[1]s ] || continue
		c=($s/device/connection*/iscsi_connection/connection*)
		read -r address <$c/persistent_address || continue
		read -r port <$c/persistent_port || continue
		[ "$address:$port" = %[2]s ] || continue
		devs=()
		for d in $s/device/target*/*/block/*; do [ -e $d ] && devs+=(/dev/${d##*/}); done
		if [ ${#devs[@]} = %[3]d ]; then echo disks: ${devs[@]}; exit 0; fi
	done
	sleep 0.05
done
echo "want %[3]d disks of the session, have: ${devs[@]}"; exit 1`, target, withPort(portal), disks))
	_, devs, _ := strings.Cut(out, "disks: ")
	return strings.Fields(devs)
}

func withPort(portal string) string {
	if strings.Contains(portal, ":") {
		return portal
	}
	return portal + ":3260"
}

// Logout closes the session and waits until its disks are gone.
func (g *Guest) Logout(target, portal string) {
	g.t.Helper()
	g.MustRun(fmt.Sprintf("iscsiadm -m node -T %s -p %s -u", target, portal))
}
