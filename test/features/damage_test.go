package features

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// damaged is a cluster with the volume v, whose files a test damages. Node n3 always runs.
type damaged struct {
	*inprocess.Cluster
	t         *testing.T
	iqn, uuid string
}

func newDamaged(t *testing.T, replicas int, options string) *damaged {
	d := &damaged{Cluster: inprocess.New(t, 3).Up(), t: t}
	d.iqn = d.Leader().OpenTarget(t.Context(), "t")
	d.run(fmt.Sprintf("lun create v --target %s --size 8mib --replicas %d %s", d.iqn, replicas, options))
	d.uuid = d.Node("n3").WaitInSync("v", replicas).UUID
	return d
}

func (d *damaged) must(errs ...error) {
	d.t.Helper()
	if err := errors.Join(errs...); err != nil {
		d.t.Fatal(err)
	}
}

// run repeats a command until it succeeds, because nodes may still be returning.
func (d *damaged) run(command string) {
	d.t.Helper()
	d.Wait(command, time.Minute, func() (bool, string) {
		out, err := d.Node("n3").Command(d.t.Context(), "clusteradm "+command)
		return err == nil, fmt.Sprint(err, out)
	})
}

func (d *damaged) path(node, suffix string) string {
	return filepath.Join(d.Node(node).Dir, "data", "volumes", d.uuid+suffix)
}

func (d *damaged) overwrite(path string, p []byte, off int64) {
	d.t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	d.must(err)
	_, err = f.WriteAt(p, off)
	d.must(err, f.Sync(), f.Close())
}

func (d *damaged) write(b byte, off int64, n int) {
	d.t.Helper()
	dev := d.OpenLUN(d.iqn, 1)
	d.must(dev.WriteAt(d.t.Context(), bytes.Repeat([]byte{b}, n), off, 0), dev.Flush(d.t.Context()), dev.Close())
}

// holds reports whether a host reads only b in the first n bytes.
func (d *damaged) holds(b byte, n int) bool {
	d.t.Helper()
	dev, p := d.OpenLUN(d.iqn, 1), block.Alloc(n)
	d.must(dev.ReadAt(d.t.Context(), p, 0), dev.Close())
	return bytes.Count(p, []byte{b}) == n
}

func (d *damaged) awaitProblem(code api.ProblemCode, present bool) {
	d.t.Helper()
	await(d.t, d.Cluster, api.PathStatus, fmt.Sprint(code, " is reported: ", present), func(s api.Status) bool {
		all := slices.Concat(s.Problems, s.Advice)
		return !s.Stale && slices.ContainsFunc(all, func(p api.Problem) bool { return p.Code == code }) == present
	})
}

// rotAndCutPower damages the first block on n1, and cuts the power of n2 and then of n1 while a host
// writes to the same region. It starts only n1 again.
func rotAndCutPower(t *testing.T, options string) *damaged {
	d := newDamaged(t, 2, "--node n1,n2 --integrity "+options)
	d.write(1, 0, 4096)
	d.Node("n2").Shutdown()
	d.Node("n3").WaitInSync("v", 1)
	d.Wait("the checksums are exact", time.Minute, func() (bool, string) {
		sums, err := os.ReadFile(d.path("n1", ".crc"))
		return err == nil && sums[4096+500] == 1, fmt.Sprint(err)
	})
	d.overwrite(d.path("n1", ".img"), []byte("rot-rot-"), 0)
	d.write(2, 1<<20, 4096)
	d.Node("n1").PowerCut()
	d.Node("n1").Start()
	return d
}

func TestRotUnderAPowerCutIsRepaired(t *testing.T) {
	t.Parallel()
	d := rotAndCutPower(t, "--encrypt")
	d.Node("n2").Start()
	d.Node("n3").WaitInSync("v", 2)
	if !d.holds(1, 4096) {
		t.Error("the host reads the damage")
	}
	d.awaitProblem(api.ProblemVolumeBlocksUnverified, false)
}

func TestRotThatAHostHasReadKeepsBothVersions(t *testing.T) {
	t.Parallel()
	d := rotAndCutPower(t, "--encrypt")
	if d.holds(1, 4096) {
		t.Fatal("the block is not damaged")
	}
	d.awaitProblem(api.ProblemVolumeBlocksUnverified, true)
	d.Node("n2").Start()
	d.Node("n3").WaitInSync("v", 2)
	d.awaitProblem(api.ProblemVolumeBlocksDisputed, true)
	d.Settle()
	d.Node("n1").Shutdown()
	d.Node("n3").WaitInSync("v", 1)
	d.awaitProblem(api.ProblemVolumeBlocksDisputed, true)
	d.Node("n1").Start()
	d.Node("n3").WaitInSync("v", 2)
	d.run("volume handover v --to n1 --stay")
	d.run("volume verify v --accept kept")
	if !d.holds(1, 4096) {
		t.Error("the kept block was not restored")
	}
	d.awaitProblem(api.ProblemVolumeBlocksDisputed, false)
}

func TestKeptVersionsOutlastTheirReplica(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	d := rotAndCutPower(t, "--encrypt")
	if d.holds(1, 4096) {
		t.Fatal("the block is not damaged")
	}
	d.Node("n2").Start()
	d.Node("n3").WaitInSync("v", 2)
	d.awaitProblem(api.ProblemVolumeBlocksDisputed, true)
	d.run("volume handover v --to n2 --stay")
	d.run("volume replica remove v n1 --yes")
	d.awaitProblem(api.ProblemReplicaSetAside, true)
	d.run("volume adopt v --as old")
	d.run("volume verify old --accept kept")
	d.iqn = d.Leader().OpenTarget(t.Context(), "other")
	d.run("lun create old --target " + d.iqn)
	if !d.holds(1, 4096) {
		t.Error("the kept block was not restored")
	}
}

// zeroMap takes two snapshots, and then zeroes a sector in the map of the first one on n1.
func zeroMap(t *testing.T, replicas int, nodes string, keepIndex bool) *damaged {
	d := newDamaged(t, replicas, "--node "+nodes)
	d.write(1, 0, 1<<20)
	d.run("snapshot create v good")
	d.write(2, 0, 512<<10)
	d.run("snapshot create v later")
	index := filepath.Join(d.path("n1", ".snap"), "1.index")
	d.Wait("the map has an index", time.Minute, func() (bool, string) {
		info, err := os.Stat(index)
		return err == nil && info.Size() > 0, fmt.Sprint(err)
	})
	if !keepIndex { // like damage from before the cluster had format 4
		d.Node("n1").Shutdown()
		d.must(os.Remove(index))
	}
	d.overwrite(filepath.Join(d.path("n1", ".snap"), "1.map"), make([]byte, 512), 1024)
	if !keepIndex {
		d.Node("n1").Start()
		d.Node("n3").WaitInSync("v", replicas)
		d.run("volume handover v --to n1 --stay")
	}
	return d
}

func (d *damaged) checkRollback() {
	d.t.Helper()
	d.run("snapshot rollback v good -y")
	if !d.holds(1, 1<<20) {
		d.t.Error("the volume does not have the contents of the snapshot")
	}
}

func TestRollbackAvoidsAZeroedMap(t *testing.T) {
	t.Parallel()
	zeroMap(t, 2, "n1,n2", true).checkRollback()
}

func TestVerifyComparesSnapshots(t *testing.T) {
	t.Parallel()
	repaired := func(d *damaged) {
		d.Wait("n1 has replaced its map", time.Minute, func() (bool, string) {
			_, err := os.Stat(filepath.Join(d.path("n1", ".snap"), "1.map"))
			return errors.Is(err, os.ErrNotExist), cluster.JSON(d.uuid)
		})
		d.awaitProblem(api.ProblemSnapshotReplicasDiffer, false)
		d.checkRollback()
	}
	t.Run("majority", func(t *testing.T) {
		testproc.Tier(t, testproc.Soak)
		t.Parallel()
		d := zeroMap(t, 3, "n1,n2,n3", false)
		d.run("volume verify v --wait")
		repaired(d)
	})
	t.Run("no majority", func(t *testing.T) {
		t.Parallel()
		d := zeroMap(t, 2, "n1,n2", false)
		d.Wait("the first run finds the difference", time.Minute, func() (bool, string) {
			out, err := d.Node("n3").Command(t.Context(), "clusteradm volume verify v --from n2 --wait")
			if err == nil {
				t.Fatalf("the command succeeded, although it has repaired nothing: %s", out)
			}
			return strings.Contains(out, "still differ on n1"), out
		})
		d.awaitProblem(api.ProblemSnapshotReplicasDiffer, true)
		d.run("volume verify v --wait") // n2 then reports the difference too
		d.run("volume verify v --from n2 --wait")
		d.awaitProblem(api.ProblemReplicaSetAside, true)
		d.awaitProblem(api.ProblemSnapshotReplicasDiffer, false)
		d.checkRollback()
	})
}
