package lab

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// managedHosts boots two hosts of a cluster with one storage node.
func managedHosts(t *testing.T) (one, two *host) {
	t.Helper()
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "blkid", "fsfreeze")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	c := cluster.New(t, 1, cluster.Within(l.Net.Hub(), br.IP()), slow("30s")).Up()
	hs := l.hosts(t, c, br, 1, 2, Config{Modules: multipathModules, Timeout: 4 * time.Minute, Lifetime: 4 * DefaultLifetime})
	for _, h := range hs {
		h.StartMultipath()
	}
	return hs[0], hs[1]
}

// refused runs a command that must fail with a message that contains want.
func (h *host) refused(command, want string) {
	h.t.Helper()
	if out, err := h.Run(command + " 2>&1"); err == nil || !strings.Contains(out, want) {
		h.t.Fatalf("%s: got error %v, want a failure with %q:\n%s", command, err, want, out)
	}
}

// TestFSSnapshotOfAPhysicalVolume checks that no host gets a snapshot that lvm2 would see as a duplicate.
func TestFSSnapshotOfAPhysicalVolume(t *testing.T) {
	one, two := managedHosts(t)
	testproc.Need(t, "pvcreate")
	one.MustRun(`clusteradm volume create pv --size 16M
pvcreate $(clusteradm disk attach pv -o name); clusteradm snapshot create pv monday`)
	one.refused("clusteradm snapshot attach pv monday", "duplicate")
	two.MustRun("clusteradm snapshot attach pv monday; clusteradm snapshot detach pv monday")
}

// TestFSSnapshots freezes a managed filesystem for a snapshot, mounts the snapshot next to its
// original, and rolls the filesystem back to before a growth.
func TestFSSnapshots(t *testing.T) {
	one, two := managedHosts(t)
	one.MustRun("clusteradm fs create shared --size 128M --mount /srv/shared --hosts host1,host2")
	one.MustRun("echo one >/srv/shared/one")
	two.MustRun("echo two >/srv/shared/two; clusteradm snapshot create shared frozen | grep -F '(consistent)'")
	one.MustRun(`echo later >/srv/shared/one; rm /srv/shared/two
clusteradm snapshot attach shared frozen --mount /srv/old
test "$(cat /srv/old/one /srv/old/two | xargs)" = "one two"; test ! -e /srv/shared/two
if touch /srv/old/new; then exit 1; fi
clusteradm snapshot detach shared frozen`)
	t.Log("the snapshot has the unsynced files of both hosts")

	one.MustRun(`fsfreeze --freeze /srv/shared; out=$(clusteradm snapshot create shared plain 2>&1); fsfreeze --unfreeze /srv/shared
echo "$out"; grep -q 'only crash-consistent' <<<"$out"`)
	t.Log("an operator's own freeze survives a snapshot")

	const writer = "cd /srv/shared; until test -e /run/stop; do date >>log; mkdir $HOSTNAME; rmdir $HOSTNAME; sleep 0.1; done"
	writers := []*Cmd{one.Start(writer), two.Start(writer)}
	one.MustRun("for i in 1 2 3 4 5; do clusteradm snapshot create shared busy$i | grep -F '(consistent)'; done")
	for i, h := range []*host{one, two} {
		h.MustRun("touch /run/stop")
		if _, err := writers[i].Wait(time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	two.MustRun("clusteradm snapshot attach shared busy5 --mount /srv/old; test -s /srv/old/log; clusteradm snapshot detach shared busy5")
	t.Log("consecutive snapshots of a busy filesystem are frozen")

	one.MustRun("clusteradm fs grow shared --size 256M")
	mountID := "grep ' /srv/shared ' /proc/self/mountinfo; grep -c 'Now mounting FS' <(dmesg)"
	before := one.MustRun(mountID)
	two.refused("cd /srv/shared; clusteradm snapshot rollback shared frozen --yes --force", "host2: /srv/shared is in use")
	if after := one.MustRun(mountID); after != before {
		t.Errorf("a refused rollback has changed the mount of the idle host from %q to %q", before, after)
	}
	two.MustRun("grep later /srv/shared/one; clusteradm snapshot rollback shared frozen --yes")
	for _, h := range []*host{one, two} {
		h.MustRun(`test "$(cat /srv/shared/one /srv/shared/two | xargs)" = "one two"`)
	}
	one.MustRun("fallocate -l 150M /srv/shared/large")
	t.Log("the filesystem is rolled back, mounted and grown again")

	two.MustRun(`umount /srv/shared; if touch /srv/shared/stray; then exit 1; fi
clusteradm fs remove shared --yes; test ! -e /srv/shared`)
}

// TestFSAdopt adopts a clone with a dirty journal, too few journals and the identity of a mounted
// filesystem, and then rolls it back to a snapshot from before the adoption.
func TestFSAdopt(t *testing.T) {
	one, two := managedHosts(t)
	one.MustRun(`clusteradm volume create first --size 128M
device=$(clusteradm disk attach first)
cluster=$(clusteradm status -o json | sed -n 's/^ *"cluster": "\(.*\)",/\1/p')
clusteradm compat mkfs.gfs2 -O -q -p lock_dlm -t $cluster:first -j 1 -J 8 $device
clusteradm disk attach first --mount /srv/first
echo kept >/srv/first/file; sync /srv/first/file /srv/first
clusteradm snapshot create first dirty
clusteradm snapshot clone first dirty copy --wait
clusteradm snapshot create copy unadopted`)
	one.refused("clusteradm fs adopt first --mount /srv/other --hosts host1", "is attached as a disk to host1")
	one.refused("clusteradm snapshot attach first dirty --mount /srv/old", "clusteradm fs adopt")

	const distinct = `grep kept /srv/copy/file
test $(blkid -c /dev/null -t TYPE=gfs2 -s UUID -o value /dev/dm-* | sort -u | wc -l) = 2`
	two.MustRun("clusteradm fs adopt copy --mount /srv/copy --hosts host1,host2; echo new >/srv/copy/new")
	one.MustRun(distinct + "; grep new /srv/copy/new; test ! -e /srv/first/new")
	t.Log("the clone is mounted next to its original")

	two.MustRun(`clusteradm snapshot rollback copy unadopted --yes & command=$!
while grep -q ' /srv/copy ' /proc/mounts; do sleep 0.1; done
kill -KILL $command
until grep -q ' /srv/copy ' /proc/mounts; do sleep 1; done`)
	t.Log("the filesystem is mounted again after an interrupted rollback")

	two.MustRun("clusteradm snapshot rollback copy unadopted --yes; grep kept /srv/copy/file")
	one.MustRun(distinct + "; test ! -e /srv/copy/new")
	t.Log("a rollback has repeated the adoption")

	two.refused("clusteradm volume create empty --size 64M; clusteradm fs adopt empty --mount /srv/empty --hosts host2",
		"volume empty has no filesystem")
	two.MustRun(`test "$(clusteradm fs list -o name)" = copy; clusteradm volume show empty`)
}
