package images

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestOnlyAbandonedTemporarySnapshotsAreRemoved(t *testing.T) {
	state := &storage.State{Volumes: map[string]*storage.Volume{"v": {Snapshots: []storage.Snapshot{
		{ID: 1, Purpose: storage.ForUser, By: exportOwner},
		{ID: 2, Purpose: storage.ForCopy, By: "a clone"},
		{ID: 3, Purpose: storage.ForCopy, By: exportOwner},
	}}}}
	var table exportTable
	var now env.Boot
	pass := func(d time.Duration, reporting bool) (abandoned []storage.SnapshotRef) {
		for end := now.Add(d); now < end && abandoned == nil; now = now.Add(time.Second) {
			if reporting {
				_ = table.report(exportID{volume: "v", snapshot: 3}, 0, now)
			}
			abandoned = table.sweep(state, now)
		}
		return abandoned
	}
	if got := pass(3*exportPatience, true); got != nil {
		t.Errorf("%v is removed although its client reports", got)
	}
	now = now.Add(time.Hour) // another node is the leader
	if got := pass(exportPatience, false); got != nil {
		t.Errorf("%v is removed before its client could report to the returning leader", got)
	}
	if got := pass(time.Minute, false); len(got) != 1 || got[0].ID != 3 || len(table.running) != 0 {
		t.Errorf("after the client has gone, %v is removed and %v is running", got, table.running)
	}
}
