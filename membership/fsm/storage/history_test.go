package storage

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
)

// beginEpochs commits n configurations that change nothing else.
func (l *lab) beginEpochs(n int) {
	for range n {
		c := l.vol().Config.Clone()
		c.Epoch++
		l.must(VolumeCAS{Request: fmt.Sprint("cas", c.Epoch), Epoch: c.Epoch - 1, Config: c})
	}
}

func TestTheHistoryShowsAReplicaOfAnotherBranch(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.members = members{clusterformat.Recovery}
	own := l.vol().Config.Clone()
	other := own.Clone()
	other.Incarnation = "w0"
	l.beginEpochs(longHistory - 1)
	if v := l.vol(); v.IsBehind(&own) || !v.IsBehind(&other) {
		t.Errorf("the record is behind its own configuration: %t, and behind the other one: %t", v.IsBehind(&own), v.IsBehind(&other))
	}
	l.beginEpochs(1)
	if v := l.vol(); v.IsBehind(&own) || len(v.History) != longHistory {
		t.Errorf("a forgotten configuration proves a rollback: %t, and %d are remembered", v.IsBehind(&own), len(v.History))
	}
}

func TestOnlyAnUnknownReplicaThatWasServedAloneMayHaveOtherWrites(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]bool{clusterformat.Recovery - 1: false, clusterformat.Recovery: true} {
		l := newLab(t)
		l.members = members{format}
		l.beginEpochs(1)
		alone := core.Durable{Boot: "b", Config: replica.Config{Epoch: 3, Primary: "n3", ISR: []string{"n3"}}}
		together := core.Durable{Boot: "b", Config: replica.Config{Epoch: 3, Primary: "n3", ISR: []string{"n1", "n2", "n3"}}}
		if got := l.vol().MayLackWritesOf("n3", &alone); got != want || l.vol().MayLackWritesOf("n3", &together) {
			t.Errorf("format %d: the result for a replica that was alone is %t, or it is true for one that was not", format, got)
		}
	}
}
