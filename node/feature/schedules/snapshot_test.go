package schedules

import (
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestSchedulesOfAllVolumesSkipHiddenOnes(t *testing.T) {
	s := &storage.State{Volumes: map[string]*storage.Volume{"live": {Owner: "t"}, "hidden": {Owner: "t", DeletedName: "t.db"}}}
	ids, err := snapshotVolumes(s, api.SnapshotJob{})
	if want := []string{"live"}; err != nil || !slices.Equal(ids, want) || !slices.Equal(backedUp(s, api.BackupSchedule{}), want) {
		t.Errorf("snapshots of %v, backups of %v: %v", ids, backedUp(s, api.BackupSchedule{}), err)
	}
}

func TestTenantsDoNotBlockAGroupOfTheCluster(t *testing.T) {
	s, ids := &storage.State{Volumes: map[string]*storage.Volume{}}, volumeIDs(storage.MaxSnapshotGroup+2)
	for _, id := range ids {
		s.Volumes[id] = &storage.Volume{Owner: "t"}
	}
	s.Volumes[ids[0]].Owner = ""
	if warning, err := checkGroups(s, api.SnapshotJob{Together: true}, ids); err != nil || !strings.Contains(warning, "tenant t") {
		t.Errorf("all volumes: warning %q, error %v", warning, err)
	}
	for _, p := range []api.SnapshotJob{{Together: true, Tenant: "t"}, {Together: true, Volumes: ids[1:]}} {
		if _, err := checkGroups(s, p, ids[1:]); err == nil {
			t.Errorf("%+v is accepted", p)
		}
	}
}

func TestGroupLeavesOutAVolumeThatIsBeingFilled(t *testing.T) {
	s := &storage.State{Volumes: map[string]*storage.Volume{"live": {}, "restoring": {Loading: &storage.Loading{}}}}
	if ids, err := snapshotVolumes(s, api.SnapshotJob{Together: true}); err != nil || !slices.Equal(ids, []string{"live"}) {
		t.Errorf("the group has %v: %v", ids, err)
	}
}
