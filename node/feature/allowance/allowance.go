// Package allowance bounds the disk space of each tenant's snapshots and deleted volumes (SAFETY §9.27).
// They share an allowance of the size of the tenant's quota. The package refuses requests, and makes a
// full disk begin with the tenants that exceed their allowance. It never erases anything.
package allowance

import (
	"cmp"
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// New returns the feature, which records and reports the tenants that exceed their allowance.
func New(deps feature.Deps) feature.Feature {
	return feature.Feature{
		Problems: func(p status.View) []api.Problem { return problems(&deps, &p) },
		LeaderTasks: []leader.Task{
			deps.InfrequentTask("record the tenants that exceed their allowance", func(ctx context.Context) { record(ctx, &deps) }),
		},
	}
}

// exceeding returns the accounts of the tenants whose measured space exceeds their allowance, sorted by name.
func exceeding(deps *feature.Deps, p *status.NodeInput) (out []account) {
	for tenant, r := range p.Retained() {
		if quota := quotaOf(deps, tenant); quota > 0 && r.Bytes > quota {
			out = append(out, account{tenant: tenant, quota: quota, retained: r})
		}
	}
	slices.SortFunc(out, func(a, b account) int { return cmp.Compare(a.tenant, b.tenant) })
	return out
}

func problems(deps *feature.Deps, p *status.View) (out []api.Problem) {
	if p.Stale {
		return nil
	}
	for _, a := range exceeding(deps, &p.NodeInput) {
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemTenantOverAllowance, Kind: "tenant", Name: a.tenant,
			What:    "the snapshots and deleted volumes of tenant " + a.tenant + " exceed their allowance of " + status.Bytes(a.quota),
			Cause:   "they occupy " + largestParts(a.retained),
			Action:  "raise the quota, remove snapshots or erase deleted volumes, because the excess counts against the quota",
			Command: advice.Run("tenant set %s --quota SIZE", a.tenant)})
	}
	return out
}

// quotaOf returns the quota of a tenant in bytes, or 0 if it has none.
func quotaOf(deps *feature.Deps, tenant string) (quota int64) {
	deps.Cluster().Read(func(v machines.View) { quota, _ = v.Storage.Quota(tenant) })
	return quota
}

// record updates storage.State.OverAllowance. A new leader first waits for the reports of the nodes.
func record(ctx context.Context, deps *feature.Deps) {
	if deps.Table.TimeAsLeader() < deps.Config.Times().TTL || !hasWork(deps.Storage()) {
		return
	}
	p := deps.View(ctx)
	var over []string
	for _, a := range exceeding(deps, &p.NodeInput) {
		over = append(over, a.tenant)
	}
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
