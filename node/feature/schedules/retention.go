package schedules

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/volume/keeprule"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
)

// retention specifies which snapshots a schedule keeps.
type retention struct {
	api.SnapshotJob
	// series is record.Series. If it is set, all snapshots of other series are kept.
	series string
}

// takenBy reports whether s is a listed snapshot of a schedule with the given name.
func takenBy(s *storage.Snapshot, schedule string) bool {
	return s.Purpose == storage.ForSchedule && s.By == schedule && s.Listed()
}

func snapshotRules(p api.SnapshotJob) keeprule.Rules {
	return keeprule.Rules{Newest: p.Keep, Hourly: p.KeepHourly, Daily: p.KeepDaily, Weekly: p.KeepWeekly,
		Monthly: p.KeepMonthly, Yearly: p.KeepYearly}
}

// retained returns the IDs of the snapshots that p keeps. The list is sorted, oldest first.
func retained(list []*storage.Snapshot, p api.SnapshotJob, zone *time.Location) map[uint64]bool {
	kept := map[uint64]bool{}
	for s := range keeprule.Kept(list, snapshotRules(p), zone, func(s *storage.Snapshot) time.Time { return s.Created }) {
		kept[s.ID] = true
	}
	return kept
}

// expiredSnapshots returns the IDs of the snapshots of v that a schedule has taken and no longer
// keeps. A lost snapshot never displaces one that still exists, and its record stays for as long as
// the snapshot would have been kept. The snapshot of an operator's extra run displaces only those of
// other extra runs. A held snapshot neither expires nor counts.
func expiredSnapshots(v *storage.Volume, schedule string, p retention, zone *time.Location) (ids []uint64) {
	own := status.SnapshotsWhere(v, func(s *storage.Snapshot) bool {
		return takenBy(s, schedule) && strings.Contains(s.Request, p.series) && s.State != storage.SnapshotCreating &&
			!s.Protected()
	})
	kept := map[uint64]bool{}
	for _, list := range [][]*storage.Snapshot{own, slices.DeleteFunc(slices.Clone(own), isExtra)} {
		ready := slices.DeleteFunc(slices.Clone(list), func(s *storage.Snapshot) bool { return !s.Usable() })
		maps.Copy(kept, retained(list, p.SnapshotJob, zone))
		maps.Copy(kept, retained(ready, p.SnapshotJob, zone))
	}

	// Extra runs must leave room for the next run, because only a successful run removes snapshots.
	excess := len(status.SnapshotsWhere(v, (*storage.Snapshot).Listed)) - (len(own) - len(kept)) - (maxKeptSnapshots + 1)
	for i, s := range own {
		if excess > 0 && kept[s.ID] && isExtra(s) && i < len(own)-1 {
			kept[s.ID] = false
			excess--
		}
		if !kept[s.ID] {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// prune removes the snapshots of a volume that a schedule no longer keeps.
func prune(ctx context.Context, deps *feature.Deps, volume, schedule string, p retention, zone *time.Location) error {
	v := liveVolume(deps.Storage(), volume)
	if v == nil || v.Rollback != nil {
		return nil
	}
	for _, id := range expiredSnapshots(v, schedule, p, zone) {
		if err := snapshots.Expire(ctx, deps, volume, id, expiryReason(schedule)); err != nil {
			return err
		}
	}
	return nil
}

// retentionOf returns which snapshots a schedule keeps, and false if it is not a schedule of snapshots.
func retentionOf(rec *record) (p retention, ok bool) {
	p.series = rec.Series
	ok = rec.Job == api.JobSnapshot && json.Unmarshal(rec.Params, &p.SnapshotJob) == nil
	return p, ok
}

func expiryReason(schedule string) string { return "schedule " + schedule + " no longer keeps it" }

// erasures returns the orders for the snapshots that the next runs remove even without a new snapshot.
func (s *scheduler) erasures(p status.View) (out []erasure.Order) {
	all, _ := readAll(s.Host) // no schedule runs after an error
	for name, rec := range all {
		params, ok := retentionOf(rec)
		zone, err := time.LoadLocation(rec.TimeZone)
		if !ok || err != nil {
			continue
		}
		ids, _ := snapshotVolumes(p.Storage, params.SnapshotJob) // a run fails with the same error
		for _, id := range ids {
			v := liveVolume(p.Storage, id)
			if v == nil {
				continue
			}
			for _, expired := range expiredSnapshots(v, name, params, zone) {
				out = append(out, erasure.Snapshot(erasure.Automatic, v, v.Snapshot(expired), expiryReason(name)))
			}
		}
	}
	return out
}
