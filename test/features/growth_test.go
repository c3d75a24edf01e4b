package features

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

func volumeDirOf(n *cluster.Node) string { return filepath.Join(n.Dir, "data", "volumes") }

// hideDataDisk makes the volume directory of a stopped node look like the mount point of a disk that is not
// mounted. The returned function mounts an empty disk.
func hideDataDisk(t *testing.T, n *cluster.Node) (mount func()) {
	t.Helper()
	dir, record := volumeDirOf(n), filepath.Join(n.Dir, "data", "storage-dir.json")
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700),
		os.WriteFile(record, fmt.Appendf(nil, `{"path":%q,"mount":%q,"identity":"disk"}`, dir, dir), 0o600)); err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := os.Remove(record); err != nil {
			t.Fatal(err)
		}
	}
}

// TestATombstoneWaitsForEachOfItsNodes puts the files of an erased volume back on n1. The cluster lists them as
// a lost volume exactly when it has forgotten the volume.
func TestATombstoneWaitsForEachOfItsNodes(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1, n3, saved := c.Nodes[0], c.Nodes[2], t.TempDir()
	run := func(command string) { t.Helper(); typeCommand(t, c, n1, command) }
	run("volume create confirmed --size 1M --replicas 2 --node n1,n2")
	run("volume create waiting --size 1M --replicas 2 --node n1,n3")
	n1.WaitInSync("confirmed", 2)
	n1.WaitInSync("waiting", 2)
	if err := os.CopyFS(saved, os.DirFS(volumeDirOf(n1))); err != nil {
		t.Fatal(err)
	}
	n3.PowerCut()
	run("fence_manual n3 --yes-i-reset-it n3")
	run("volume delete waiting --now --yes")
	run("volume delete confirmed --now --yes")
	c.Wait("n1 erases its replicas", time.Minute, func() (bool, string) {
		left, _ := filepath.Glob(filepath.Join(volumeDirOf(n1), "*-*.*"))
		return len(left) == 0, fmt.Sprint(left)
	})
	if err := os.CopyFS(volumeDirOf(n1), os.DirFS(saved)); err != nil {
		t.Fatal(err)
	}
	awaitLost := func(names ...string) {
		t.Helper()
		await(t, c, api.PathLost, fmt.Sprint("the lost volumes are ", names), func(l api.List[api.LostVolume]) bool {
			return len(l.Items) == len(names) && !slices.ContainsFunc(l.Items, func(v api.LostVolume) bool { return !slices.Contains(names, v.Name) })
		})
	}
	awaitLost("confirmed")
	c.Settle()
	awaitLost("confirmed")
	run("node remove n3 --yes")
	c.Settle()
	awaitLost("confirmed", "waiting")
}

func TestSelfHealingRefillsAReplacedDisk(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	run := func(command string) { t.Helper(); typeCommand(t, c, n1, command) }
	names := []string{"a", "b", "c"}
	for _, name := range names {
		run("volume create " + name + " --size 1M --replicas 3")
		n1.WaitInSync(name, 3)
	}
	run("snapshot create a s")
	run("volume create only --size 1M --replicas 1 --node n3")
	run("cluster self-heal on --delay 1s")
	n3.Shutdown()
	mount := hideDataDisk(t, n3)
	n3.Start()
	awaitAdvice := func(text string) {
		t.Helper()
		await(t, c, api.PathStatus, "status advises: "+text, func(s api.Status) bool {
			return slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
				return p.Code == api.ProblemVolumeReplicaFailed && strings.Contains(p.Action, text)
			})
		})
	}
	awaitAdvice("mount the data disk")
	c.Settle()
	c.Advance(2 * time.Second)
	c.Settle()
	awaitAdvice("mount the data disk")
	if files, err := os.ReadDir(volumeDirOf(n3)); err != nil || len(files) > 0 {
		t.Fatalf("the unmounted directory has the files %v: %v", files, err)
	}

	run("cluster self-heal off")
	mount()
	awaitAdvice("clusteradm cluster self-heal on")
	run("cluster self-heal on")
	for _, name := range names {
		n1.WaitInSync(name, 3)
	}
	awaitSnapshots(t, c, "n3 has the snapshot again", func(l []api.Snapshot) bool {
		return slices.ContainsFunc(l, func(s api.Snapshot) bool { return s.Name == "s" && len(s.Nodes) == 3 })
	})
	if images, _ := filepath.Glob(filepath.Join(volumeDirOf(n3), "*.img")); len(images) != len(names) {
		t.Errorf("n3 has %v, but the volume whose only replica is lost must not get an empty one", images)
	}
}
