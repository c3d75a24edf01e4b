package volumes

import (
	"context"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// awaitReports waits for at most one lease period until the in-sync replicas of v have reported, and returns the
// record as of then. A new leader would otherwise miss a difference that its predecessor has shown but not committed.
func (m *Admin) awaitReports(ctx context.Context, v *storage.Volume) *storage.Volume {
	ctx, cancel := context.WithTimeout(ctx, m.Config.Times().TTL)
	defer cancel()
	m.AwaitVolume(ctx, v.Config.UUID, func(now *storage.Volume) bool {
		leases := m.Table.Leases()
		v = now
		return !slices.ContainsFunc(now.Config.ISR, func(node string) bool {
			record, _ := m.Record(node)
			return record.Active() && leases[node].Report(now.Config.UUID) == nil
		})
	})
	return v
}

// recordDifferences commits the differences between replicas that the primaries report.
func (m *Admin) recordDifferences(ctx context.Context) {
	_, err := policy.Differences.Update(ctx, m.Host, func(all *map[string]status.Difference) error {
		p := status.View{Leases: m.Table.Leases(), Differences: *all}
		m.Cluster().Read(func(v machines.View) { p.Storage = v.Storage.Shared() })
		next := map[string]status.Difference{}
		for id, v := range p.Storage.Volumes {
			if d := status.DifferenceOf(&p, v); !d.Time.IsZero() {
				next[id] = d
			}
		}
		if !maps.Equal(next, *all) { // an empty map would replace a setting that was never set
			*all = next
		}
		return nil
	})
	if err != nil && ctx.Err() == nil {
		m.Log.Warn("cannot record the differences between replicas", zap.Error(err))
	}
}
