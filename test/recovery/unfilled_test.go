package recovery

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The replica that replaces a set-aside replica loses its source before it is filled. It can be promoted
// only after a complete resync.
func TestUnfilledReplicaIsNotPromoted(t *testing.T) {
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
	const promote = "volume force-promote v --node n1 --confirm v --force"
	w.eventually("the promotion is refused", func() error {
		out, err := n2.Command(t.Context(), "clusteradm "+promote)
		if err == nil {
			t.Fatalf("the empty replica was promoted: %s", out)
		}
		if strings.Contains(out, "has not been filled") {
			return nil
		}
		return err
	})
	if out, _ := n2.Command(t.Context(), "clusteradm status"); strings.Contains(out, "force-promote") {
		t.Errorf("status advises the promotion of the empty replica:\n%s", out)
	}

	restore()
	w.powerOn(n3)
	w.awaitInSync("n1")
	w.eventually("every node votes", w.allVote)
	w.eventually("the replica is no longer marked", func() error {
		if _, err := os.Stat(filepath.Join(n1.Dir, "data/volumes", id+".unfilled")); err == nil {
			return os.ErrExist
		}
		return nil
	})
	w.powerOff(n1, n3)
	w.lose(n1, "volumes/"+id+".rep")
	w.powerOn(n1)
	w.must(n2, "fence_manual n3 --yes-i-reset-it n3")
	w.must(n2, promote)
	w.expectSector("v", "old")
}
