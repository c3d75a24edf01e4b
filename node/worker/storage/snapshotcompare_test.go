package storage

import (
	"errors"
	"testing"

	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestComparisonNeedsTheChosenReplica(t *testing.T) {
	k, rec := testKeeper(t)
	layer := k.m.snapshots
	if err := errors.Join(layer.Prepare(1), layer.Cut(t.Context(), 1, nil), layer.Commit(t.Context(), 1, 1<<20)); err != nil {
		t.Fatal(err)
	}
	rec.Snapshots = []fsmstorage.Snapshot{{ID: 1, State: fsmstorage.SnapshotReady, Nodes: []string{"n1", "n2"}}}
	w := testWorker(t)
	k.service = &w.snapshots
	rep := newReplica(t, w, rec, layer)
	defer rep.Close()
	k.m.rep = rep
	k.service.reps.list = map[string]*localReplica{theID: k.m}
	k.service.reps.want = &desired{node: "n1",
		storage: fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{theID: rec}}}
	local, _ := layer.Status()
	for from, want := range map[string]bool{"": true, "n1": true, "n2": false} { // only n1 is in sync
		if got := k.compareSnapshots(t.Context(), local.Snapshots, from, nil); got != want {
			t.Errorf("from %q: complete = %t, want %t", from, got, want)
		}
	}
}
