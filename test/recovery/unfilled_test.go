package recovery

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const promoteN1 = "volume force-promote v --node n1 --confirm v --force"

// awaitRefusal repeats a command until it is refused with the given text. It must never succeed.
func (w *world) awaitRefusal(n *cluster.Node, command, text string) {
	w.t.Helper()
	w.eventually(command+" is refused", func() error {
		out, err := n.Command(w.t.Context(), "clusteradm "+command)
		if err == nil {
			w.t.Fatalf("%s has succeeded: %s", command, out)
		}
		if !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// expectUnfilledN1 checks on the node n that the promotion of the replica on n1 is neither possible nor advised.
func (w *world) expectUnfilledN1(n *cluster.Node) {
	w.t.Helper()
	w.awaitRefusal(n, promoteN1, "hosts would read zeros")
	if out, _ := n.Command(w.t.Context(), "clusteradm status"); strings.Contains(out, "--from ") {
		w.t.Errorf("status advises the promotion of the empty replica:\n%s", out)
	}
}

// awaitFile waits until a file in the volume directory of a node exists, or is gone.
func (w *world) awaitFile(n *cluster.Node, name string, exists bool) {
	w.t.Helper()
	w.eventually(name+" is created or removed", func() error {
		if _, err := os.Stat(filepath.Join(n.Dir, "data/volumes", name)); (err == nil) != exists {
			return fmt.Errorf("the file exists: %v", !exists)
		}
		return nil
	})
}

// The replica that replaces a set-aside replica loses its source before it is filled. It can be promoted
// only after a complete resync.
func TestUnfilledReplicaIsNotPromoted(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.replicatedVolume("", "n1", "n3")
	id := w.volume(n3, "v").UUID
	w.eventually("n3 can serve alone after a power cut", func() error { return activeExtents(n3) })
	w.loseN3()
	w.writeExtent(0, "not on n3")
	w.powerOff(w.Nodes...)
	w.powerOn(n3)
	w.confirmed(n3, "cluster force-quorum")
	w.expectSector("v", "old")

	w.powerOff(n3)
	restore := w.hideDataFile(n3, id)
	w.powerOn(w.Nodes...)
	w.eventually("every node votes", w.allVote)
	w.awaitSetAside("n1")
	w.must(n2, "volume discard v --yes")
	w.powerOff(n1, n3)
	w.powerOn(n1)
	w.must(n2, "fence_manual n3 --yes-i-reset-it n3")
	w.expectUnfilledN1(n2)

	restore()
	w.powerOn(n3)
	w.awaitInSync("n1")
	w.eventually("every node votes", w.allVote)
	w.awaitFile(n1, id+".unfilled", false)
	w.powerOff(n1, n3)
	w.lose(n1, "volumes/"+id+".rep")
	w.powerOn(n1)
	w.must(n2, "fence_manual n3 --yes-i-reset-it n3")
	w.must(n2, promoteN1)
	w.expectSector("v", "old")
}

// The replica on n1 is removed and added again, in a history that a forced quorum discards.
func TestRecreatedReplicaIsNotPromoted(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.replicatedVolume("", "n1", "n2")
	id := w.volume(n1, "v").UUID
	w.must(n1, "volume handover v --to n2")
	w.loseN3()
	w.must(n2, "volume replica remove v n1 --yes")
	w.awaitFile(n1, id+".rep", false)
	w.powerOff(n2)
	restore := w.hideDataFile(n2, id)
	w.powerOn(n2)
	w.must(n1, "volume replica add v n1")
	w.awaitFile(n1, id+".rep", true)
	w.powerOff(n1, n2)
	w.powerOn(n3)
	w.confirmed(n3, "cluster force-quorum")
	w.powerOn(n1)
	w.expectUnfilledN1(n3)

	restore()
	w.powerOn(n2)
	w.expectSector("v", "old")
	w.awaitFile(n1, id+".unfilled", false)
}

// n1 has the files of an interrupted initial sync, whose start the cluster state has lost.
func TestUnlistedPartialReplicaIsNotPromoted(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.replicatedVolume("", "n3")
	id := w.volume(n1, "v").UUID
	w.powerOff(n3)
	c, err := meta.Peek(filepath.Join(n3.Dir, "data/volumes", id+".rep"), id)
	if err != nil {
		t.Fatal(err)
	}
	c.Epoch++
	c.Others = []core.Other{{Node: "n1", State: core.NewCopy, Since: c.Epoch}}
	base := filepath.Join(n1.Dir, "data/volumes", id)
	f, err := meta.Create(base+".rep", id)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Apply(&core.Persist{Config: &c, Boot: n1.BootID()}), f.Close(true),
		os.WriteFile(base+".img", make([]byte, c.Size), 0o600)); err != nil {
		t.Fatal(err)
	}
	w.must(n1, "fence_manual n3 --yes-i-reset-it n3")
	w.expectUnfilledN1(n1)
	w.powerOn(n3)
	w.expectSector("v", "old")
}
