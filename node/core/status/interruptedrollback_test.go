package status

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestReplicaThatMayHaveHalfARollback(t *testing.T) {
	v := &storage.Volume{Config: replica.Config{ISR: []string{"current"}}, Snapshots: []storage.Snapshot{
		{ID: 1, Purpose: storage.ForRollback, State: storage.SnapshotReady, Nodes: []string{"current", "during", "later"}},
		{ID: 2, Purpose: storage.ForUser, State: storage.SnapshotReady, Nodes: []string{"later"}}}}
	a := &api.Volume{Members: []api.Replica{{Node: "current"}, {Node: "earlier"}, {Node: "during"}, {Node: "later"}}}
	noteInterruptedRollbacks(v, a)
	for _, m := range a.Members {
		if (m.Lacks != "") != (m.Node == "during") {
			t.Errorf("%s: %q", m.Node, m.Lacks)
		}
	}
}
