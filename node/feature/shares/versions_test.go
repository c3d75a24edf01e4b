package shares

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestVersionsAreTheNewestVisibleSnapshots(t *testing.T) {
	var v storage.Volume
	for id, second := range []int64{0, 1, 2, 2, 3, 4, 5} {
		v.Snapshots = append(v.Snapshots, storage.Snapshot{Name: strconv.Itoa(id), State: storage.SnapshotReady,
			Purpose: storage.ForSchedule, Created: time.Unix(second, 0)})
	}
	v.Snapshots[4].Removed, v.Snapshots[5].Purpose, v.Snapshots[6].State = true, storage.ForSync, storage.SnapshotLost
	if got := convert(versionsOf(&v, 2), func(x version) string { return x.source.Snapshot }); !slices.Equal(got, []string{"1", "3"}) {
		t.Errorf("the versions are %v", got)
	}
}
