package lab

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestDiskOfAGuest checks which disks have their volume groups activated by the udev rules of a stock machine.
// One disk is a physical volume, and the other has one in a partition.
func TestDiskOfAGuest(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "lvm", "sfdisk", "kpartx")
	s := newCluster(t, 1)
	n1 := s.nodes[0]
	// The activation runs in a transient unit, which udev starts.
	const settle = `udevadm settle; while systemctl list-jobs | grep -q lvm-activate || pgrep -x lvm; do sleep 0.2; done >/dev/null
`
	expect := func(when, want string) {
		t.Helper()
		got := n1.MustRun(settle + `dmsetup ls | sed -n 's/-root\s.*//p' | sort | xargs`)
		if got = strings.TrimSpace(got); got != want {
			t.Fatalf("%s, the active groups are %q, want %q", when, got, want)
		}
	}
	const detach = "clusteradm disk detach whole; clusteradm disk detach parted\n"
	n1.MustRun(`for v in whole parted; do clusteradm volume create $v --size 64M --timeout 5m; done
vgcreate whole $(clusteradm disk attach whole -o name)
disk=$(clusteradm disk attach parted -o name)
echo ,,V | sfdisk -q --no-tell-kernel $disk; kpartx -as -p -part $(readlink -f $disk); udevadm settle
vgcreate parted /dev/mapper/*-part1
for v in whole parted; do lvcreate -an -Zn -n root -L 8M $v; done
` + settle + "vgchange -an\n" + detach)

	out := n1.MustRun("clusteradm disk attach whole; clusteradm disk attach parted")
	if strings.Count(out, "--no-autoactivation") != 2 || strings.Count(out, "1 of 1 path") != 2 {
		t.Errorf("each attach must succeed and name the flag:\n%s", out)
	}
	n1.MustRun("until [ -e /dev/whole/root -a -e /dev/parted/root ]; do sleep 0.2; done\n" + settle)
	if out := n1.MustRun("clusteradm disk attach parted --no-autoactivation"); !strings.Contains(out, "host: /dev/mapper/parted-root;") {
		t.Errorf("the attach does not name the volume that is already active:\n%s", out)
	}
	n1.MustRun("vgchange -an\n" + detach)

	n1.MustRun("for v in whole parted; do clusteradm disk attach $v --no-autoactivation; done")
	expect("with --no-autoactivation", "")
	s.reboot(n1)
	n1.MustRun("until clusteradm disk check; do sleep 2; done")
	expect("after a reboot", "")
	n1.MustRun("vgchange -ay parted")
	expect("after vgchange -ay", "parted")
	n1.MustRun("vgchange -an\n" + detach)

	n1.MustRun("clusteradm service add guest --volume parted --timeout 5m")
	expect("in a service", "")
	n1.MustRun(`clusteradm service stop guest --timeout 5m
if ls /run/udev/rules.d | grep blockhouse || grep '^/' /etc/multipath/wwids; then exit 1; fi`)
}
