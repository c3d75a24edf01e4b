package lab

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestServiceSnapshotIsAttached takes snapshots of a filesystem on a multipath disk, with and without
// a freeze, and mounts them next to their original.
func TestServiceSnapshotIsAttached(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "iscsid", "iscsiadm", "multipath", "multipathd", "udevadm", "mkfs.ext4", "blkid", "fsfreeze")
	l := New(t)
	br := l.Bridge("10.99.0.1/24")
	one := l.hosts(t, twoPortals(t, l, br), br, 1, 1, Config{Modules: multipathModules, Lifetime: 3 * DefaultLifetime})[0]
	one.StartMultipath()
	one.MustRun("clusteradm service add files --timeout 5m --volume db --mkfs ext4 --fs /srv/db --nodes " + one.Name())
	out := one.MustRun(`echo unsynced >/srv/db/file
clusteradm service snapshot files frozen --max-freeze 45s
clusteradm snapshot create db plain
echo later >/srv/db/file; sync`)
	if strings.Count(out, "(consistent)") != 1 {
		t.Errorf("exactly one snapshot must be consistent:\n%s", out)
	}
	for _, name := range []string{"frozen", "plain"} {
		out := one.MustRun("clusteradm snapshot attach db " + name + ` --mount /srv/old
cat /srv/old/file; touch /srv/old/new || echo protected
clusteradm snapshot detach db ` + name)
		if t.Log(out); !strings.Contains(out, "unsynced\n") || !strings.Contains(out, "protected\n") {
			t.Errorf("snapshot %s has the wrong contents, or is writable", name)
		}
	}
	if out := one.MustRun("clusteradm volume list -o name"); strings.TrimSpace(out) != "db" {
		t.Errorf("a view remains:\n%s", out)
	}
}
