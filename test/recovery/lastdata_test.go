package recovery

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// After a power cut, the primary has lost its data file, and the replica on n3 waits for it.
func TestOnlyReadableReplicaStays(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.replicatedVolume("", "n1", "n3")
	w.must(n1, "volume handover v --to n1")
	healthy := []string{"a", "b", "c"}
	for _, name := range healthy {
		w.must(n1, "volume create %s --size 1M --replicas 2 --node n2,n3", name)
	}
	id := w.volume(n1, "v").UUID
	w.writeExtent(0, "only on n3")
	w.powerOff(w.Nodes...)
	w.hideDataFile(n1, id)
	w.powerOn(w.Nodes...)
	w.eventually("every node votes", w.allVote)

	const promote = "volume recover v --from n3 --give-up n1"
	w.awaitRefusal(n2, "volume replica remove v n3 --yes", promote)
	w.awaitRefusal(n3, "leave --force --yes", promote)
	for _, name := range healthy {
		if on := w.volume(n2, name).Replicas; len(on) != 2 {
			t.Errorf("after the refused leave, volume %s has replicas on %v", name, on)
		}
	}
	w.must(n2, promote+" --confirm v")
	w.expectSector("v", "only on n3")
}

// The only in-sync replica is lost, so the outdated replica on n3 has all that remains of the volume.
func TestOnlyOutdatedReplicaStays(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestOnlyReadableReplicaStays
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.replicatedVolume("", "n1", "n3")
	w.must(n1, "volume handover v --to n1")
	id := w.volume(n1, "v").UUID
	w.loseN3()
	w.writeExtent(0, "not on n3")
	w.powerOff(n1)
	w.hideDataFile(n1, id)
	restore := w.hideDataFile(n3, id)
	w.powerOn(n1, n3)
	w.eventually("every node votes", w.allVote)

	const refusal = "may have the newest data that remains"
	w.awaitRefusal(n2, "volume replica replace v n3 n3 --yes", refusal)
	restore()
	w.awaitRefusal(n2, "volume replica remove v n3 --yes", refusal)
	w.awaitRefusal(n3, "leave --force --yes", refusal)
	w.powerOff(n1)
	w.must(n2, "fence_manual n1 --yes-i-reset-it n1")
	w.must(n2, "volume force-promote v --node n3 --confirm v --force")
	w.expectSector("v", "old")
}
