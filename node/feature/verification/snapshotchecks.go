package verification

import (
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// snapshotCheckCounts returns the number of checks that were requested of each replica that holds snapshots
// of v, except the losers. It waits for missing reports, because a new leader would otherwise count an earlier
// check as new.
func (m *Verifier) snapshotCheckCounts(ctx context.Context, v *storage.Volume, losers []string) (map[string]uint64, error) {
	counts := map[string]uint64{}
	for _, node := range v.Config.ISR {
		for !slices.Contains(losers, node) && holdsSnapshots(m.Storage().Volumes[v.Config.UUID], node) {
			if r := m.Table.Leases()[node].Report(v.Config.UUID); r != nil && r.Snapshots != nil {
				counts[node] = r.Snapshots.ScrubRequests
				break
			}
			if m.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
				return nil, api.Errorf(api.CodeTimeout, advice.Run("volume status %s", v.Name),
					"the comparison of volume %s has not started, because node %s did not report on its snapshots in time", v.Name, node)
			}
		}
	}
	return counts, m.requireStillInSync(v, losers)
}

// awaitSnapshotChecks waits until the reports on the snapshots of v reflect the comparison that was requested
// after snapshotCheckCounts returned before. A client would otherwise take an earlier result for that of this
// comparison.
func (m *Verifier) awaitSnapshotChecks(ctx context.Context, v *storage.Volume, before map[string]uint64, losers []string) error {
	outdated := func(node string) bool {
		r := status.NewLeaseInput(m.Table.Leases()).SnapshotReport(v, node)
		if slices.Contains(losers, node) {
			return r.Differs()
		}
		count, holds := before[node]
		return holds && holdsSnapshots(m.Storage().Volumes[v.Config.UUID], node) && r.ScrubRequests <= count
	}
	for _, node := range slices.Concat(v.Config.ISR, losers) {
		for outdated(node) {
			if m.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
				return api.Errorf(api.CodeTimeout, advice.Run("volume status %s", v.Name),
					"the comparison of volume %s has started, but node %s did not report on its snapshots in time", v.Name, node)
			}
		}
	}
	return m.requireStillInSync(v, losers)
}

// requireStillInSync returns an error if a replica other than the losers has fallen out of sync since v was read.
func (m *Verifier) requireStillInSync(v *storage.Volume, losers []string) error {
	now := m.Storage().Volumes[v.Config.UUID]
	for _, node := range v.Config.ISR {
		if !slices.Contains(losers, node) && (now == nil || !now.Config.InSync(node)) {
			return api.Errorf(api.CodeConflict, advice.Run("volume status %s", v.Name),
				"cannot compare the replica of volume %s on %s: it is no longer in sync", v.Name, node)
		}
	}
	return nil
}

// holdsSnapshots reports whether the record v, which may be nil, lists a usable snapshot on an in-sync node.
// The node's report cannot tell that, because it has no snapshots just after a restart.
func holdsSnapshots(v *storage.Volume, node string) bool {
	return v != nil && v.Config.InSync(node) &&
		slices.ContainsFunc(v.Snapshots, func(s storage.Snapshot) bool { return s.Usable() && s.On(node) })
}
