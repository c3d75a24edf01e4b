package snapshots

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// evictions returns the orders that bring the snapshots of v within their quota (SAFETY §9.22). The
// leader carries out only the first, and then waits for new reports. A replica that has missed writes
// can store old blocks twice, so every replica with snapshots must exceed the quota, and the one with
// the lowest usage decides. The quota is suspended during a rollback, because any snapshot may be
// needed to replace it.
func evictions(p *status.NodeInput, v *storage.Volume, pins storage.Pins) (out []erasure.Order) {
	if v.Rollback != nil || v.SnapshotLimit() == storage.NoSnapshotQuota {
		return nil
	}
	candidates, lowest := evictable(v, pins, majorityTime(p)), int64(math.MaxInt64)
	for _, node := range holders(v) {
		r := p.SnapshotReport(v, node)
		ids := victims(v, pins, candidates, r)
		if len(ids) == 0 {
			return nil
		}
		if used := r.Layout.Freed(candidates); used < lowest {
			lowest, out = used, nil
			reason := fmt.Sprintf("the snapshots used %s on %s, and their quota was %s",
				status.Bytes(r.Used), node, status.Bytes(v.SnapshotLimit()))
			for _, id := range ids {
				out = append(out, erasure.Eviction(v, v.Snapshot(id), reason))
			}
		}
	}
	return out
}

// dueEvictions returns the evictions of all volumes.
func dueEvictions(p *status.NodeInput) (out []erasure.Order) {
	pins := p.Storage.Pins()
	for _, v := range withSnapshots(p.Storage) {
		if v.State == storage.Ready {
			out = append(out, evictions(p, v, pins)...)
		}
	}
	return out
}

// holders returns the sorted names of the nodes that have a snapshot of v.
func holders(v *storage.Volume) (nodes []string) {
	for _, s := range status.SnapshotsWhere(v, (*storage.Snapshot).Usable) {
		nodes = append(nodes, s.Nodes...)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// evictable returns the IDs of the snapshots that the quota may evict, least valuable first.
func evictable(v *storage.Volume, pins storage.Pins, now time.Time) []uint64 {
	var scheduled, others []uint64
	for _, s := range status.SnapshotsWhere(v, (*storage.Snapshot).Usable) {
		switch {
		case s.Protected(), pins.Has(v, s.ID), isRecentUndo(s, now), s.Purpose == storage.ForCopy:
		case s.Purpose.Automatic():
			scheduled = append(scheduled, s.ID)
		default:
			others = append(others, s.ID)
		}
	}
	return append(scheduled, others...)
}

// majorityTime returns the time by which exemptions expire.
func majorityTime(p *status.NodeInput) time.Time {
	active := 0
	for _, r := range p.Members.Members {
		if r.Active() {
			active++
		}
	}
	return lease.MajorityTime(p.Leases, active)
}

// undoGrace is how long the quota leaves the undo snapshot of a rollback alone.
const undoGrace = 7 * 24 * time.Hour

// isRecentUndo reports whether s is an undo snapshot that is exempt from the quota. A rollback moves
// all newer data into that snapshot, so it can exceed the quota at once.
func isRecentUndo(s *storage.Snapshot, now time.Time) bool {
	return s.Purpose == storage.ForRollback && now.Sub(s.Created) < undoGrace
}

// checkRemoval refuses to remove an exempt snapshot if that could evict older snapshots. They
// inherit its blocks, which then count toward the quota.
func checkRemoval(p *status.NodeInput, v *storage.Volume, s *storage.Snapshot) error {
	u, now := p.SnapshotUsage(v), majorityTime(p)
	older := status.SnapshotsWhere(v, func(o *storage.Snapshot) bool { return o.ID < s.ID && o.Usable() && !o.Held && !isRecentUndo(o, now) })
	if !s.Usable() || !isRecentUndo(s, now) || u.Quota == api.NoSnapshotQuota || len(older) == 0 {
		return nil
	}
	if !slices.ContainsFunc(s.Nodes, func(node string) bool { return len(p.SnapshotReport(v, node).List) > 0 }) {
		return api.Errorf(api.CodeRefused, advice.Run("volume show %s", v.Name),
			"remove snapshot %s: no replica reports its size, so older snapshots could be evicted; try again when a replica is online",
			fullName(v, s)).WithReason(api.ReasonHasSnapshots)
	}
	if !exceeds(u.Used, u.Quota) {
		return nil
	}
	return api.Errorf(api.CodeRefused, raiseQuotaCommand(v, u),
		"remove snapshot %s: older snapshots would inherit its blocks and could be evicted; raise the quota, or first remove %s",
		fullName(v, s), status.SnapshotNames(older)).WithReason(api.ReasonHasSnapshots)
}

// minGain is the percentage of the quota that an eviction must free. Otherwise a growing old snapshot
// would displace every scheduled one for a few blocks each, and then be evicted anyway.
const minGain = 5

// victims returns the candidates to evict because of a replica's report. The space that exempt snapshots
// need does not count. There is no victim until the report shows the effect of all earlier removals.
func victims(v *storage.Volume, pins storage.Pins, candidates []uint64, r ipc.SnapshotReport) []uint64 {
	current := slices.EqualFunc(r.List, r.Layout.IDs, func(c ipc.SnapshotCopy, id uint64) bool {
		s := v.Snapshot(id)
		return c.ID == id && s != nil && pins.Keeps(v, s)
	})
	quota := v.SnapshotLimit()
	excess := r.Layout.Freed(candidates) - quota
	if !current || r.Reclaiming || excess <= 0 {
		return nil
	}
	return r.Layout.Victims(candidates, max(excess, quota/100*minGain))
}
