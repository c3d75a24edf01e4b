package recovery

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The newest replica has lost its metadata, and is open when an operator promotes an older one.
func TestOpenLoserWithoutMetadataIsSetAside(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.replicatedVolume("", "n1", "n3")
	id := w.volume(n1, "v").UUID
	w.save()
	w.loseN3()
	w.writeExtent(0, "only on n1")
	w.powerOff(w.Nodes...)
	for _, n := range w.Nodes {
		w.lose(n, "raft")
	}
	w.lose(n1, "volumes/"+id+".rep")
	n1.Start()
	w.confirmed(n1, w.restoreCommand())
	w.powerOn(w.Nodes...)
	w.eventually("every node votes", w.allVote)
	w.must(n3, "volume force-promote v --node n3 --confirm v")
	w.adoptAsKept(w.awaitSetAside("n1")[0])
	w.expectSector("kept", "only on n1")
	w.expectSector("v", "old")
	w.awaitInSync("n1")
}
