package schedules

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
)

func TestSchedulesOfAllVolumesLeaveScratchVolumesOut(t *testing.T) {
	t.Parallel()
	s := &storage.State{Volumes: map[string]*storage.Volume{}}
	for _, id := range []string{"drill", "imitation"} {
		s.Volumes[id] = &storage.Volume{Name: id, State: storage.Ready, Config: replica.Config{UUID: id},
			Request: scratch.ID{Purpose: api.ScratchDrill, UUID: "drill"}.Request(), Labels: map[string]string{api.LabelScratch: "drill"}}
	}
	snapshots, err := snapshotVolumes(s, api.SnapshotJob{})
	if backups, want := backedUp(s, api.BackupSchedule{}), []string{"imitation"}; err != nil ||
		!slices.Equal(snapshots, want) || !slices.Equal(backups, want) {
		t.Errorf("snapshots of %v, backups of %v, %v", snapshots, backups, err)
	}
}
