package verification

import (
	"context"
	"maps"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// recordDifferences commits the differences between replicas that the primaries report.
func (m *Verifier) recordDifferences(ctx context.Context) {
	_, err := policy.Differences.Update(ctx, m.Host, func(all *map[string]status.Difference) error {
		p := status.NewVerificationInput(m.catalog.ReplicaInput(), *all)
		next := map[string]status.Difference{}
		for id, v := range p.Storage.Volumes {
			if d := status.DifferenceOf(p, v); !d.Time.IsZero() {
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
