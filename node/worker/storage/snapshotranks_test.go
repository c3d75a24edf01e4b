package storage

import (
	"maps"
	"testing"

	"github.com/blockhouse-san/blockhouse/block/snap"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A view has no data of its own, so its snapshot must not make writes fail on a full disk.
func TestOnlyHoldsClonesAndRollbacksPreventEviction(t *testing.T) {
	v := record(theID, fsmstorage.Ready, 1<<20)
	v.Rollback = &fsmstorage.Rollback{To: 3}
	state := fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{
		theID: v, "clone": {Origin: &fsmstorage.Origin{Volume: theID, Snapshot: 2}}}}
	for view, id := range map[string]uint64{"a": 1, "b": 2, "c": 3} {
		v.Snapshots = append(v.Snapshots, fsmstorage.Snapshot{ID: id, State: fsmstorage.SnapshotReady, Removed: true})
		state.Volumes[view] = &fsmstorage.Volume{Origin: &fsmstorage.Origin{Volume: theID, Snapshot: id, ReadOnly: true}}
	}
	v.Snapshots = append(v.Snapshots, fsmstorage.Snapshot{ID: 4, State: fsmstorage.SnapshotReady, Purpose: fsmstorage.ForSchedule, Held: true})
	want := map[uint64]snap.Rank{1: snap.Valuable, 2: snap.Pinned, 3: snap.Pinned, 4: snap.Held}
	for range 20 { // the order of the volumes varies
		if got := snapshotRanks(v, state.Pins()); !maps.Equal(got, want) {
			t.Fatalf("the ranks are %v, want %v", got, want)
		}
	}
	if !state.Pins().Keeps(v, v.Snapshot(1)) {
		t.Error("a removed snapshot is not kept for its view")
	}
}

func TestTenantOverItsAllowanceIsEvictedFirst(t *testing.T) {
	v := record(theID, fsmstorage.Ready, 1<<20)
	v.Owner, v.Rollback = "t", &fsmstorage.Rollback{To: 4, Undo: 5}
	v.Snapshots = []fsmstorage.Snapshot{{ID: 1, Purpose: fsmstorage.ForSchedule}, {ID: 2, Purpose: fsmstorage.ForUser},
		{ID: 3, State: fsmstorage.SnapshotReady, Held: true}, {ID: 4}, {ID: 5}}
	state := fsmstorage.State{Volumes: map[string]*fsmstorage.Volume{theID: v}}
	r := snapshotRanks(v, state.Pins())
	evictFirst(v, r)
	if r[1] >= r[2] || r[2] >= snap.Expendable || r[3] != snap.Held || r[4] != snap.Pinned || r[5] != snap.Valuable {
		t.Errorf("the ranks are %v", r)
	}
}
