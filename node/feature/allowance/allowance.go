// Package allowance bounds the disk space of each tenant's snapshots and deleted volumes (SAFETY §9.27).
// They share an allowance of the size of the tenant's quota. The package refuses requests and orders the
// evictions of a full disk, but never erases anything.
package allowance

import (
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// New returns the feature, which records the tenants that exceed their allowance.
func New(deps feature.Deps) feature.Feature {
	return feature.Feature{LeaderTasks: []leader.Task{
		deps.InfrequentTask("record the tenants that exceed their allowance", func(ctx context.Context) { record(ctx, &deps) }),
	}}
}

// quotaOf returns the quota of a tenant in bytes, or 0 if it has none.
func quotaOf(deps *feature.Deps, tenant string) (quota int64) {
	deps.Cluster().Read(func(v machines.View) { quota, _ = v.Storage.Quota(tenant) })
	return quota
}

// record updates storage.State.OverAllowance. A new leader first waits for the reports of the nodes.
func record(ctx context.Context, deps *feature.Deps) {
	if deps.Format() < storage.FormatWithAllowance || deps.Table.TimeAsLeader() < deps.Config.Times().TTL ||
		!hasWork(deps.Storage()) {
		return
	}
	p := deps.View(ctx)
	var over []string
	for tenant, r := range p.Retained() {
		if quota := quotaOf(deps, tenant); quota > 0 && r.Bytes > quota {
			over = append(over, tenant)
		}
	}
	slices.Sort(over)
	if p.Stale || slices.Equal(over, p.Storage.OverAllowance) {
		return
	}
	if _, err := deps.Apply(ctx, storage.OverAllowanceSet{Tenants: over}); err != nil && ctx.Err() == nil {
		deps.Log.Warn("cannot record the tenants that exceed their allowance", zap.Error(err))
	}
}

func hasWork(s *storage.State) bool {
	for _, volumes := range []map[string]*storage.Volume{s.Volumes, s.Deleted} {
		for _, v := range volumes {
			if status.IsRetaining(v) {
				return true
			}
		}
	}
	return len(s.OverAllowance) > 0
}
