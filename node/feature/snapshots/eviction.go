package snapshots

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// eviction returns the command that evicts one snapshot of v, if a replica exceeds the quota. The
// quota is suspended during a rollback, because any snapshot may be needed to replace it.
func eviction(p *status.View, v *storage.Volume, pins storage.Pins) (c storage.SnapshotRemove, due bool) {
	if v.Rollback != nil {
		return c, false
	}
	for _, node := range quotaNodes(p, v, pins) {
		r := p.SnapshotReport(v, node)
		if s := victim(v, pins, p.Now, r); s != nil {
			return storage.SnapshotRemove{UUID: v.Config.UUID, ID: s.ID,
				Why: fmt.Sprintf("it was evicted, because the snapshots used %s on %s, and their quota was %s",
					status.Bytes(r.Used), node, status.Bytes(v.SnapshotLimit()))}, true
		}
	}
	return c, false
}

// quotaNodes returns the nodes whose usage can cause an eviction. A replica that has missed a rollback
// keeps its blocks in an older snapshot, which is not exempt. While an undo snapshot is exempt, all of
// its replicas must therefore exceed the quota, and the one with the lowest usage decides.
func quotaNodes(p *status.View, v *storage.Volume, pins storage.Pins) []string {
	var holders []string
	for _, s := range status.SnapshotsWhere(v, func(s *storage.Snapshot) bool { return s.Usable() && isRecentUndo(s, p.Now) }) {
		holders = append(holders, s.Nodes...)
	}
	if len(holders) == 0 {
		return v.Config.ISR
	}
	if slices.ContainsFunc(holders, func(node string) bool { return victim(v, pins, p.Now, p.SnapshotReport(v, node)) == nil }) {
		return nil
	}
	return []string{slices.MinFunc(holders, func(a, b string) int {
		return cmp.Compare(p.SnapshotReport(v, a).Used, p.SnapshotReport(v, b).Used)
	})}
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
func checkRemoval(p *status.View, v *storage.Volume, s *storage.Snapshot) error {
	u := p.SnapshotUsage(v)
	older := status.SnapshotsWhere(v, func(o *storage.Snapshot) bool { return o.ID < s.ID && o.Usable() && !isRecentUndo(o, p.Now) })
	if !s.Usable() || !isRecentUndo(s, p.Now) || u.Quota == api.NoSnapshotQuota || len(older) == 0 {
		return nil
	}
	if !slices.ContainsFunc(s.Nodes, func(node string) bool { return len(p.SnapshotReport(v, node).List) > 0 }) {
		return api.Errorf(api.CodeRefused, "clusteradm volume show "+v.Name,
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

// victim returns the snapshot to evict because of a replica's report, or nil. It returns nil until
// the report shows the effect of all earlier removals.
func victim(v *storage.Volume, pins storage.Pins, now time.Time, r ipc.SnapshotReport) *storage.Snapshot {
	quota, used := v.SnapshotLimit(), r.Used
	if !exceeds(used, quota) || r.Reclaiming {
		return nil
	}
	var candidates []*storage.Snapshot
	oversized := false // a snapshot exceeds the quota alone, so evicting newer ones cannot help
	for _, c := range r.List {
		switch s := v.Snapshot(c.ID); {
		case s == nil || !pins.Keeps(v, s):
			return nil
		case pins.Has(v, s.ID), isRecentUndo(s, now):
			used -= c.Used // evicting the other snapshots would not free this space
		case s.Usable() && s.Purpose != storage.ForSync:
			candidates, oversized = append(candidates, s), oversized || exceeds(c.Used, quota)
		}
	}
	if len(candidates) == 0 || !exceeds(used, quota) {
		return nil
	}
	if i := slices.IndexFunc(candidates, func(s *storage.Snapshot) bool { return s.Purpose.Automatic() }); i >= 0 && !oversized {
		return candidates[i]
	}
	return candidates[0]
}
