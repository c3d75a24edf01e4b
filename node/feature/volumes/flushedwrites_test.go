package volumes

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestOnlyAnIntactInSyncReplicaHasAllFlushedWrites(t *testing.T) {
	t.Parallel()
	m, v, says := threeCopies(t, "n1")
	for name, c := range map[string]struct {
		state *replica.State
		want  bool
	}{
		"no report":          {nil, false},
		"a power cut":        {&replica.State{Role: core.Suspended, Suspect: true}, true},
		"a rolled-back disk": {&replica.State{Role: core.Suspended, Blank: true}, false},
		"half of a resync":   {&replica.State{Role: core.Suspended, Partial: true}, false},
		"a failed disk":      {&replica.State{Role: core.Suspended, Failed: true}, false},
	} {
		says("n2", ipc.VolumeReport{Replica: c.state})
		if got := m.catalog.Assess(&v).HasFlushedWrites("n2"); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
		behind, forced := v, v
		behind.Config, forced.Config.Lineage = replica.Narrow(&v.Config, "n1", []string{"n1"}), core.RollbackLineage(7)
		if m.catalog.Assess(&behind).HasFlushedWrites("n2") || m.catalog.Assess(&forced).HasFlushedWrites("n2") {
			t.Errorf("%s: a replica that may be outdated has all writes", name)
		}
	}
}

func TestAnInSyncReplicaWithUnknownContentsIsOutdated(t *testing.T) {
	t.Parallel()
	m, v, says := threeCopies(t, "n1")
	says("n2", ipc.VolumeReport{Replica: &replica.State{Role: core.Suspended, Blank: true}})
	says("n3", ipc.VolumeReport{Replica: &replica.State{Role: core.Suspended, Suspect: true}})
	for node, want := range map[string]bool{"n1": false, "n2": true, "n3": false} {
		if got := m.catalog.Assess(&v).IsOutdated(node); got != want {
			t.Errorf("%s: got %t", node, got)
		}
	}
}
