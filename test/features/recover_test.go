package features

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// markedDisk is LUN 1 of a target, whose first block tells the versions of its data apart.
type markedDisk struct {
	t   *testing.T
	c   *inprocess.Cluster
	iqn string
}

// newMarkedDisk creates the volume db with replicas on the given nodes.
func newMarkedDisk(t *testing.T, c *inprocess.Cluster, nodes ...string) markedDisk {
	t.Helper()
	d := markedDisk{t, c, c.Leader().OpenTarget(t.Context(), "disks")}
	typeCommand(t, c, c.Leader(), fmt.Sprintf("volume create db --size 1M --replicas %d --node %s", len(nodes), strings.Join(nodes, ",")))
	typeCommand(t, c, c.Leader(), "lun create db --lun 1 --target "+d.iqn)
	c.Leader().WaitInSync("db", len(nodes))
	return d
}

func (d markedDisk) write(mark byte) {
	d.t.Helper()
	dev := d.c.OpenLUN(d.iqn, 1)
	defer dev.Close()
	if err := dev.WriteAt(d.t.Context(), bytes.Repeat([]byte{mark}, 4096), 0, block.FUA); err != nil {
		d.t.Fatal(err)
	}
}

// expect waits until db is served, and checks its data.
func (d markedDisk) expect(mark byte) {
	d.t.Helper()
	await(d.t, d.c, api.PathVolumes+"/db", "db is served", func(v api.Volume) bool {
		return v.Health == api.HealthOK || v.Health == api.HealthDegraded
	})
	dev, got := d.c.OpenLUN(d.iqn, 1), make([]byte, 4096)
	defer dev.Close()
	if err := dev.ReadAt(d.t.Context(), got, 0); err != nil || got[0] != mark {
		d.t.Fatalf("the host reads version %d (%v), want %d", got[0], err, mark)
	}
}

// copySystemDisk replaces everything in the directory to with the contents of from, except for the volumes.
func copySystemDisk(t *testing.T, from, to string) {
	t.Helper()
	old, err := os.ReadDir(to)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range old {
		if e.Name() == "volumes" {
			continue
		}
		if err := os.RemoveAll(filepath.Join(to, e.Name())); err != nil {
			t.Fatal(err)
		}
	}
	entries, err := os.ReadDir(from)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if e.Name() == "volumes" {
			continue
		}
		if out, err := exec.CommandContext(t.Context(), "cp", "-a", filepath.Join(from, e.Name()), to).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
}

func dataDir(n *cluster.Node) string { return filepath.Join(n.Dir, "data") }

// sourceOfKind waits for a usable source of db.
func sourceOfKind(t *testing.T, c *inprocess.Cluster, kind string) (found api.RecoverySource) {
	t.Helper()
	await(t, c, api.PathRecovery+"/db", "db has a usable "+kind, func(s api.RecoverySources) bool {
		i := slices.IndexFunc(s.Items, func(x api.RecoverySource) bool { return x.Kind == kind && x.Step != "" })
		if i >= 0 {
			found = s.Items[i]
		}
		return i >= 0
	})
	return found
}

func TestAVolumeReturnsWithTheDataDiskOfAReplacedNode(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	d := newMarkedDisk(t, c, "n3")
	d.write(7)
	typeCommand(t, c, n1, "snapshot create db seven")
	n3.PowerCut()
	typeCommand(t, c, n1, "fence_manual n3 --yes-i-reset-it n3")
	awaitFenced(t, c, n3)
	await(t, c, api.PathRecovery+"/db", "the snapshot of the missing replica is listed as unusable", func(s api.RecoverySources) bool {
		return slices.ContainsFunc(s.Items, func(x api.RecoverySource) bool { return x.From == "@seven" && x.Step == "" && x.Obstacle != "" })
	})
	out := typeCommand(t, c, n1, "node replace n3 --yes")
	if !strings.Contains(out, "stay down until a machine joins with the node's data disk: db") {
		t.Fatalf("the output does not say that db waits:\n%s", out)
	}
	other := c.Add("n9")
	if err := errors.Join(os.MkdirAll(dataDir(other), 0o700),
		os.Rename(filepath.Join(dataDir(n3), "volumes"), filepath.Join(dataDir(other), "volumes"))); err != nil {
		t.Fatal(err)
	}
	other.Start()
	typeCommand(t, c, other, joinCommand(t, out))
	d.expect(7)
}

func TestReplicasContinueAfterAPowerCutThatKillsOneNode(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	d := newMarkedDisk(t, c, "n3", "n1", "n2")
	d.write(7)
	for _, n := range c.Nodes {
		n.PowerCut()
	}
	c.Nodes[0].Start()
	c.Nodes[1].Start()
	typeCommand(t, c, c.Nodes[0], "fence_manual n3 --yes-i-reset-it n3")
	d.expect(7)
}

// TestRestoredSystemDisksServeNoOutdatedReplica restores a state in which both replicas are in sync.
func TestRestoredSystemDisksServeNoOutdatedReplica(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n1, n2 := c.Nodes[0], c.Nodes[1]
	d, images := newMarkedDisk(t, c, "n1", "n2"), []string{t.TempDir(), t.TempDir(), t.TempDir()}
	d.write(1)
	everyNode := func(do func(n *cluster.Node, image string)) {
		for i, n := range c.Nodes {
			do(n, images[i])
		}
	}
	everyNode(func(n *cluster.Node, _ string) { n.PowerCut() })
	everyNode(func(n *cluster.Node, image string) { copySystemDisk(t, dataDir(n), image) })
	everyNode(func(n *cluster.Node, _ string) { n.Start() })
	d.expect(1)
	n1.WaitInSync("db", 2)
	typeCommand(t, c, n2, "volume handover db --to n2")
	n1.Shutdown()
	n2.WaitInSync("db", 1)
	d.write(2)

	n2.PowerCut()
	c.Nodes[2].PowerCut()
	everyNode(func(n *cluster.Node, image string) { copySystemDisk(t, image, dataDir(n)) })
	everyNode(func(n *cluster.Node, _ string) { n.Start() })
	await(t, c, api.PathErasures, "erasure is paused", func(e api.Erasures) bool { return e.Paused })
	d.expect(2)
}

func TestAVolumeContinuesFromEachKindOfSource(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 1).Up()
	run := func(command string) string { t.Helper(); return typeCommand(t, c, c.Leader(), command) }
	d := newMarkedDisk(t, c, "n1")
	run("backup repository add r " + t.TempDir())
	d.write(1)
	run("backup create r db")
	d.write(2)
	run("snapshot create db two")
	d.write(3)

	run("volume recover db --yes --from " + sourceOfKind(t, c, "backup").From)
	d.expect(1)
	run("volume recover db --yes --from " + sourceOfKind(t, c, "spare copy").From)
	d.expect(3)
	sourceOfKind(t, c, "snapshot")
	run("volume recover db --yes --from @two")
	d.expect(2)

	run("lun delete " + d.iqn + " 1 --yes")
	uuid := await(t, c, api.PathVolumes+"/db", "db exists", func(api.Volume) bool { return true }).UUID
	if out := run("volume delete db --yes"); !strings.Contains(out, "clusteradm volume recover db --from "+uuid) {
		t.Fatalf("the deletion does not name its way back:\n%s", out)
	}
	run("volume recover db --from " + uuid)
	run("lun create db --lun 1 --target " + d.iqn)
	d.expect(2)
}

func TestOnlyTheNameOfAVolumeSelectsAnExchange(t *testing.T) {
	t.Parallel()
	s := newTenantSite(t, inprocess.New(t, 1).Up())
	recreate := func(flags string) (deleted string) {
		deleted = s.volumeNamed("k8s.db").UUID
		s.admin("volume delete k8s.db --yes")
		s.tenant("volume create k8s.db --size 1M" + flags)
		return deleted
	}
	s.tenant("volume create k8s.db --size 1M")
	first := recreate("")
	s.run(false, "volume recover "+first+" --yes --from "+first, "--as NAME")
	s.admin("volume recover k8s.db --yes --from " + first)
	if v := s.volumeNamed("k8s.db"); v.Tenant != "k8s" || v.UUID != first {
		t.Errorf("the volume is %+v", v)
	}
	s.run(false, "volume recover k8s.db --yes --from "+recreate(" --encrypt"), "the copy is not")
}
