package placement

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestReplicaStaysForItsSnapshots(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct { // n3 replaces n1
		nodes                 []string
		down, removed, pinned bool
		stays, refused        bool
	}{
		"last copy":                   {nodes: []string{"n1"}, stays: true, refused: true},
		"last copy on a lost node":    {nodes: []string{"n1"}, down: true, stays: true, refused: true},
		"other copy is out of sync":   {nodes: []string{"n1", "n4"}, stays: true, refused: true},
		"not copied yet":              {nodes: []string{"n1", "n2"}, stays: true},
		"lost node with a spare copy": {nodes: []string{"n1", "n2"}, down: true},
		"copied":                      {nodes: []string{"n1", "n3"}},
		"removed":                     {nodes: []string{"n1"}, removed: true},
		"removed but read by a clone": {nodes: []string{"n1"}, removed: true, pinned: true, stays: true, refused: true},
	} {
		w := newPlannerWorld()
		v := w.add("a", "n2", "n3", "n1")
		v.Replacing = map[string]string{"n1": "n3"}
		v.Snapshots = []storage.Snapshot{{ID: 1, State: storage.SnapshotReady, Nodes: c.nodes, Removed: c.removed}}
		if c.down {
			v.Config.ISR = v.Config.ISR[:2]
		}
		if c.pinned {
			w.add("clone", "n3").Origin = &storage.Origin{Volume: "a", Snapshot: 1}
		}
		if err := RefuseLastSnapshotCopy(v, (&storage.State{Volumes: w.vols}).Pins(), "n1"); (err != nil) != c.refused {
			t.Errorf("%s: a manual removal returns %v", name, err)
		}
		if w.run(time.Minute); (len(v.Replacing) > 0) != c.stays {
			t.Errorf("%s: the planner did %v", name, w.log)
		}
	}
}
