package schedules

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func TestRetentionOverMonths(t *testing.T) {
	zone := time.FixedZone("east", 9*3600)
	p := retention{SnapshotJob: api.SnapshotJob{Keep: 2, KeepDaily: 3, KeepWeekly: 3, KeepMonthly: 3}}
	v := &storage.Volume{Snapshots: []storage.Snapshot{
		{ID: 1, Name: "manual", State: storage.SnapshotReady, Purpose: storage.ForUser, By: "hourly"},
		{ID: 2, Name: "other", State: storage.SnapshotReady, Purpose: storage.ForSchedule, By: "other"},
	}}
	end := time.Date(2027, 1, 14, 5, 0, 0, 0, zone) // a Thursday
	for now := end.AddDate(0, -4, 0); !now.After(end); now = now.Add(time.Hour) {
		v.Snapshots = append(v.Snapshots, storage.Snapshot{ID: uint64(now.Unix()), Name: now.Format("01-02 15"),
			Created: now.UTC(), State: storage.SnapshotReady, Purpose: storage.ForSchedule, By: "hourly"})
		expired := expiredSnapshots(v, "hourly", p, zone)
		v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s storage.Snapshot) bool { return slices.Contains(expired, s.ID) })
	}
	var got []string
	for _, s := range v.Snapshots {
		got = append(got, s.Name)
	}
	want := []string{"manual", "other", "11-30 23", "12-31 23", "01-03 23", "01-10 23", "01-12 23", "01-13 23", "01-14 04", "01-14 05"}
	if !slices.Equal(got, want) {
		t.Fatalf("kept %q, want %q", got, want)
	}
}

func TestLostSnapshotsDisplaceNothing(t *testing.T) {
	const ready, lost = storage.SnapshotReady, storage.SnapshotLost
	v := &storage.Volume{}
	for id, state := range []storage.SnapshotState{ready, ready, lost, lost, ready} {
		v.Snapshots = append(v.Snapshots, storage.Snapshot{ID: uint64(id), State: state, Purpose: storage.ForSchedule, By: "s"})
	}
	if got := expiredSnapshots(v, "s", retention{SnapshotJob: api.SnapshotJob{Keep: 2}}, time.UTC); !slices.Equal(got, []uint64{0, 2}) {
		t.Fatalf("expired %v", got)
	}
}

func TestOperatorsExpireNoEarlierSnapshot(t *testing.T) {
	const series = seriesTag + "a"
	for _, c := range []struct {
		series   string
		requests []string
		want     []uint64
	}{
		{"", []string{"", "", extraTag, extraTag, extraTag}, []uint64{2}},
		{"", []string{"", "", extraTag, "", ""}, []uint64{0, 1, 2}},
		{series, []string{"", seriesTag + "b", series, series, series, series + extraTag}, []uint64{2}},
		{"", []string{series, series, series, ""}, []uint64{0, 1}},
	} {
		v := &storage.Volume{}
		for id, tags := range c.requests {
			v.Snapshots = append(v.Snapshots, storage.Snapshot{ID: uint64(id), State: storage.SnapshotReady,
				Purpose: storage.ForSchedule, By: "s", Request: "run" + tags})
		}
		if got := expiredSnapshots(v, "s", retention{api.SnapshotJob{Keep: 2}, c.series}, time.UTC); !slices.Equal(got, c.want) {
			t.Errorf("series %q, snapshots %q: expired %v, want %v", c.series, c.requests, got, c.want)
		}
	}
}

func TestExtraRunsLeaveRoomForTheNextRun(t *testing.T) {
	for _, keep := range []int{168, maxKeptSnapshots} {
		v := &storage.Volume{}
		for id := range 2 * keep {
			s := storage.Snapshot{ID: uint64(id), State: storage.SnapshotReady, Purpose: storage.ForSchedule, By: "s"}
			if id >= keep {
				s.Request = extraTag
			}
			v.Snapshots = append(v.Snapshots, s)
			expired := expiredSnapshots(v, "s", retention{SnapshotJob: api.SnapshotJob{Keep: keep}}, time.UTC)
			v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s storage.Snapshot) bool { return slices.Contains(expired, s.ID) })
		}
		if n := len(v.Snapshots); n != maxKeptSnapshots+1 || v.Snapshots[keep-1].ID != uint64(keep-1) || v.Snapshots[n-1].ID != uint64(2*keep-1) {
			t.Errorf("keep %d: %d snapshots remain, or a regular or the newest snapshot is missing", keep, n)
		}
	}
}
