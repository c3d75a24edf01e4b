package features

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// claimSize is the quota of the tenant k8s, and the size of its volumes.
const claimSize = 8 << 20

// tenantSite is a node with the tenant k8s. LUNs stand in for the tenant's hosts.
type tenantSite struct {
	t          *testing.T
	c          *inprocess.Cluster
	iqn, token string
	lun        int
}

func newTenantSite(t *testing.T, c *inprocess.Cluster) *tenantSite {
	s := &tenantSite{t: t, c: c, iqn: c.Node("n1").OpenTarget(t.Context(), "disks"), token: filepath.Join(t.TempDir(), "token")}
	s.admin("tenant create k8s " + s.token + " --quota 8M")
	return s
}

// run requires that a command succeeds or fails, and that its output has all wanted texts.
func (s *tenantSite) run(succeeds bool, command string, want ...string) string {
	s.t.Helper()
	out, err := s.c.Node("n1").Command(s.t.Context(), "clusteradm "+command+" --yes")
	if (err == nil) != succeeds {
		s.t.Fatalf("%s: %v\n%s", command, err, out)
	}
	for _, text := range want {
		if !strings.Contains(out, text) {
			s.t.Fatalf("%s does not print %q:\n%s", command, text, out)
		}
	}
	return out
}

func (s *tenantSite) admin(command string, want ...string) string {
	s.t.Helper()
	return s.run(true, command, want...)
}

func (s *tenantSite) tenant(command string, want ...string) string {
	s.t.Helper()
	return s.run(true, command+" --certs "+s.token, want...)
}

func (s *tenantSite) refused(command string, want ...string) {
	s.t.Helper()
	s.run(false, command+" --certs "+s.token, want...)
}

func (s *tenantSite) await(command, want string) {
	s.t.Helper()
	s.c.Wait(command+" prints "+want, time.Minute, func() (bool, string) {
		out := s.admin(command)
		return strings.Contains(out, want), out
	})
}

// use exports a volume while access runs.
func (s *tenantSite) use(volume string, access func(lun int)) {
	s.lun++
	s.c.CreateLUN(api.LUNCreate{Target: s.iqn, Volume: volume, LUN: s.lun})
	access(s.lun)
	s.admin(fmt.Sprint("lun delete ", s.iqn, " ", s.lun))
}

// fill overwrites a whole volume with one value.
func (s *tenantSite) fill(volume string, value byte) {
	s.use(volume, func(lun int) {
		dev := s.c.OpenLUN(s.iqn, lun)
		if err := dev.WriteAt(s.t.Context(), bytes.Repeat([]byte{value}, claimSize), 0, 0); err != nil {
			s.t.Fatal(err)
		}
		if err := dev.Close(); err != nil {
			s.t.Fatal(err)
		}
	})
}

func (s *tenantSite) expectFilled(volume string, value byte) {
	s.t.Helper()
	s.use(volume, func(lun int) {
		got := make([]byte, claimSize)
		err := s.c.OpenLUN(s.iqn, lun).ReadAt(s.t.Context(), got, 0)
		if err != nil || bytes.Count(got, []byte{value}) != claimSize {
			s.t.Fatalf("%s begins with %v, want only %d: %v", volume, got[:4], value, err)
		}
	})
}

func TestOnlyOccupiedBytesOfDeletedClaimsCount(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestFullDeletedClaimsFillTheAllowance
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	s.admin("tenant set k8s --quota 200G")
	for i := range 4 {
		s.tenant(fmt.Sprint("volume create k8s.empty", i, " --size 100G"))
		s.tenant(fmt.Sprint("volume delete k8s.empty", i))
	}
	s.tenant("volume create k8s.all --size 200G")
	s.refused("volume create k8s.more --size 1M", "its volumes have 200 GiB")
}

func TestFullDeletedClaimsFillTheAllowance(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	for _, name := range []string{"k8s.a", "k8s.b"} {
		s.tenant("volume create " + name + " --size 8M")
		s.fill(name, 1)
		s.tenant("volume delete " + name)
	}
	s.refused("volume create k8s.c --size 1M -o json", `"quota"`, "MiB in deleted volume k8s.a", "MiB in deleted volume k8s.b")
	s.await("capacity --tenant k8s -o json", `"quota_left": 0`)
	s.refused("volume delete k8s.a --now", "admin role")

	s.admin("tenant set k8s --quota 10M") // the excess is 6 MiB
	s.tenant("volume create k8s.c --size 4M")
	s.refused("volume resize k8s.c --size 5M", "exceed their allowance")
	s.refused("snapshot create k8s.c s", "fill their allowance")
	s.admin("volume delete k8s.a --now")
	s.tenant("volume resize k8s.c --size 10M")
	s.tenant("snapshot create k8s.c s")
}

func TestSnapshotsOfAFullClaimFillTheAllowance(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	s.tenant("volume create k8s.db --size 8M")
	s.fill("k8s.db", 1)
	s.tenant("snapshot create k8s.db first")
	s.tenant("snapshot create k8s.db good") // neither occupies anything yet
	s.fill("k8s.db", 2)
	s.await("tenant list -o json", `"retained": 8`)
	s.refused("snapshot create k8s.db bad", "fill their allowance", "in the snapshots of k8s.db")
	s.tenant("snapshot create k8s.db good --if-not-exists")
	s.admin("snapshot create k8s.db evidence")

	// The tenant can repair the damage, but cannot pile up undo snapshots.
	s.tenant("snapshot rollback k8s.db good")
	s.refused("snapshot rollback k8s.db evidence", "already has the undo snapshot")
	s.expectFilled("k8s.db", 1)
}

func TestFullClaimIsReplacedFromItsSnapshot(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1, cluster.Config("[storage]\nkeep_deleted = \"0s\"")).Up())
	s.tenant("volume create k8s.db --size 8M")
	s.fill("k8s.db", 1)
	s.tenant("snapshot create k8s.db good")
	s.fill("k8s.db", 2)

	// An operator can undo the deletion while the volume is hidden.
	s.tenant("volume delete k8s.db", "its snapshots remain")
	s.admin("volume undelete k8s.db")
	hidden := s.hide("k8s.db")
	s.admin("volume show "+hidden, "hidden", "k8s.db")
	s.await("tenant list -o json", `"over_allowance": true`)
	s.admin("tenant set k8s --quota 8M -o json", `"retained"`)
	if out, _ := s.c.Node("n1").Command(t.Context(), "clusteradm status"); !strings.Contains(out, "tenant.over-allowance") {
		t.Errorf("status does not report the excess:\n%s", out)
	}
	s.refused("volume create k8s.new --size 8M", "exceed their allowance", "tenant set k8s --quota SIZE")
	if out := s.tenant("volume list"); strings.Contains(out, "k8s.") {
		t.Fatalf("the tenant sees the volume:\n%s", out)
	}
	for _, command := range []string{"volume show %s", "volume delete %s", "volume resize %s --size 9M", "volume clone %s k8s.copy",
		"snapshot create %s other", "snapshot rollback %s good"} {
		s.refused(fmt.Sprintf(command, hidden), "not found")
	}

	s.tenant("snapshot list "+hidden, "good")
	s.tenant("snapshot clone " + hidden + " good k8s.db")
	s.expectFilled("k8s.db", 1)
	s.tenant("snapshot remove " + hidden + " good")

	// The data is still not erased, although keep_deleted is 0.
	s.await("volume list --deleted", "k8s.db ")
	s.admin("tenant set k8s --quota 16M")
	s.admin("volume undelete k8s.db --as k8s.old")
	s.expectFilled("k8s.old", 2)
	s.admin("events", "is now the deleted volume k8s.db")
}

// hide deletes a volume that has a manual snapshot, and returns its new name.
func (s *tenantSite) hide(volume string) string {
	s.t.Helper()
	out := strings.TrimSpace(s.tenant("volume delete " + volume))
	return out[strings.Index(out, "k8s.deleted-"):]
}

func TestSchedulesTreatAHiddenVolumeAsDeleted(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	s.tenant("volume create k8s.db --size 1M")
	s.tenant("volume delete k8s.db")
	s.tenant("volume create k8s.db --size 1M")
	s.tenant("snapshot create k8s.db good")
	s.admin("backup repository add r " + t.TempDir())
	jobs := []string{"snapshot", "backup"}
	flags := map[string]string{"snapshot": " --when monthly --keep 1 --volume ", "backup": " --when monthly --repository r --volume "}
	for _, job := range jobs {
		s.admin("schedule add " + job + " " + job + "s" + flags[job] + "k8s.db")
	}
	s.admin("schedule run snapshots --wait")
	hidden := s.hide("k8s.db")
	for _, job := range jobs {
		s.run(false, "schedule run "+job+"s --wait", "the volume was deleted")
		s.run(false, "schedule add "+job+" other"+flags[job]+hidden, "volume recover")
	}
	s.run(false, "service add sql --volume "+hidden, "volume recover")
	s.run(false, "volume undelete k8s.db", strings.TrimPrefix(hidden, "k8s.deleted-"), "volume list --deleted")
	s.admin("volume delete " + hidden + " --now --yes")
}

func TestOperatorsSeriesMustFitNextToTheEarlierOne(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	operator := filepath.Join(t.TempDir(), "operator")
	s.admin("user create op " + operator + " --role operator")
	s.admin("volume create db --size 1M")
	const add = "schedule add snapshot s --when monthly --volume db --keep "
	s.admin(add + "1")
	s.admin("schedule run s --wait")
	s.admin("schedule remove s")
	asOperator := " --addr " + s.c.Node("n1").IP + ":7420 --certs " + operator
	s.run(false, add+"250"+asOperator, "admin role")
	s.admin(add + "249" + asOperator)
}

// newSiteWithSmallDisk returns a site and its volume directory, which has 128 MiB.
func newSiteWithSmallDisk(t *testing.T) (*tenantSite, string) {
	testproc.NeedRoot(t, "to mount a filesystem")
	c := inprocess.New(t, 1)
	dir := filepath.Join(c.Nodes[0].Dir, "data", "volumes")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("none", dir, "tmpfs", 0, "size=128m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return newTenantSite(t, c.Up()), dir
}

// The older snapshot of the cluster's own volume would be the first one to go otherwise.
func TestFullDiskFirstEvictsFromATenantOverItsAllowance(t *testing.T) {
	t.Parallel()
	s, dir := newSiteWithSmallDisk(t)
	s.admin("volume create own --size 8M")
	s.tenant("volume create k8s.db --size 8M")
	for i, volume := range []string{"own", "k8s.db", "k8s.db"} {
		s.fill(volume, 1)
		s.admin(fmt.Sprint("snapshot create ", volume, " s", i))
		s.fill(volume, 2)
	}
	s.await("tenant list -o json", `"over_allowance": true`)
	s.admin("volume label k8s.db a=b") // a changed record makes the worker update its ranks at once

	// The writes end 2 MiB after the disk is full, so one eviction is enough.
	s.admin("volume create filler --size 128M")
	s.use("filler", func(lun int) {
		dev, data := s.c.OpenLUN(s.iqn, lun), bytes.Repeat([]byte{3}, 1<<20)
		free, _, err := file.Space(dir)
		for at := int64(0); err == nil && at < free+2<<20; at += int64(len(data)) {
			err = dev.WriteAt(t.Context(), data, at, 0)
		}
		if err != nil {
			t.Fatal(err)
		}
	})
	s.await("snapshot list", "lost")
	if out := s.admin("snapshot list own"); strings.Contains(out, "lost") {
		t.Errorf("the cluster's own snapshot was evicted:\n%s", s.admin("snapshot list"))
	}
}
