package lab

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestLocalLogicalVolumeAsLUN checks that a LUN on a logical volume of a local group survives
// lvm2's activation at boot, and that lvm2 refuses to remove the volume. The LUN stops while a process
// uses the volume through device-mapper or while it has a snapshot, and resumes afterward.
func TestLocalLogicalVolumeAsLUN(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Soak) // TestSharedLogicalVolumeAsLUN of test/e2e has this subject
	testproc.Need(t, "lvm", "losetup")
	l := New(t)
	l.nodePrograms(t)
	g := l.Boot(Config{Name: "n1", Modules: []string{"dm_mod", "dm_snapshot", "loop"}, Lifetime: 3 * DefaultLifetime})[0]
	g.MustRun(`ip link set lo up
echo 'activation { udev_sync=0 udev_rules=0 }' >/etc/lvm/lvmlocal.conf
cat >/tmp/n1.toml <<END
name = "n1"
data_dir = "/tmp/n1"
profile = "wan"
[listen]
api = "127.0.0.1:7420"
raft = "127.0.0.1:7421"
gossip = "127.0.0.1:7422"
END
truncate -s 64M /tmp/disk
clusteradm vg create vg0 $(losetup --find --show /tmp/disk)
clusteradm lv create -n data -L 8M vg0
clusteradm lv create -n other -L 4M vg0`)
	const shows = `shows() { until clusteradm volume show db | grep -Eq "$1"; do sleep 0.5; done; }` + "\n"
	g.Start("exec clusterd --config /tmp/n1.toml")
	g.MustRun(shows + `until test -S /run/blockhouse/clusterd.sock; do sleep 0.2; done
clusteradm init demo --timeout 200s
clusteradm target create disks
clusteradm lun create db --target disks --lun 1 --store lvm:vg0/data --timeout 100s
shows 'health: *ok|not redundant'`)

	const healthy = "shows 'health: *ok|not redundant'"
	const inUse = "if lvremove -f vg0/data; then false; fi; lvs vg0/data 2>&1 | awk '/WARNING/ { exit 1 } { print }'"
	g.MustRun(inUse)
	g.MustRun("vgchange -aay vg0; test -e /dev/mapper/vg0-other; test ! -e /dev/mapper/vg0-data")

	// Both implementations can still grow the volume, and the protection continues afterward.
	const protected = "until dmsetup table | grep -q '^blockhouse-served.*: *$'; do sleep 0.5; done\n"
	g.MustRun(shows + "clusteradm compat lvm lvextend -L 12M vg0/data; shows 'size: *12'; lvextend -L 16M vg0/data; shows 'size: *16'")
	g.MustRun(shows + protected + inUse + "; " + healthy)

	g.MustRun(shows + `exec 9</dev/dm-$(dmsetup info -c --noheadings -o minor -S 'name=~^blockhouse-served' | tr -d ' ')
lvchange -ay vg0/data; shows device-mapper`)
	g.MustRun(shows + protected + healthy)

	g.MustRun(shows + "lvcreate -s -n old -L 4M vg0/data; shows snapshot; lvremove -f vg0/old\n" + protected + healthy)

	g.MustRun(`clusteradm lun delete disks 1 --yes; clusteradm volume delete --now db --yes
until lvremove -f vg0/data; do sleep 0.5; done; if dmsetup ls | grep -v other; then false; fi`)
}
