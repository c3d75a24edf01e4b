package volumes

import (
	"cmp"
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/feature/allowance"
)

func (m *Lister) capacity(ctx context.Context, who api.Principal, req api.CapacityQuery) (api.Capacity, error) {
	defaults, _ := policy.Defaults.Get(m.Host) // cluster defaults reports a malformed value
	out := api.Capacity{APIVersion: api.Version, Replicas: cmp.Or(req.Replicas, defaults.Replicas, 1)}
	if out.Replicas > maxReplicas {
		return api.Capacity{}, api.Errorf(api.CodeUsage, "", "invalid replicas %d: must be 1 to %d", out.Replicas, maxReplicas)
	}
	var err error
	if out.Tenant, err = tenantFor(who, req.Tenant); err != nil {
		return api.Capacity{}, err
	}
	p := m.View(ctx)
	if p.Stale {
		return api.Capacity{}, api.Errorf(api.CodeNoQuorum, "clusteradm status", "the capacity is unknown, because there is no quorum")
	}
	spots, _ := m.Lead.StorageNodes()
	out.Nodes, out.Free, out.Largest = placement.Capacity(spots, out.Replicas)
	out.Largest = min(out.Largest, MaxSize)

	if out.Tenant == "" {
		for _, v := range p.Storage.Volumes {
			out.Provisioned += v.Provisioned()
		}
	} else {
		var exists bool
		m.Cluster().Read(func(v machines.View) { out.Quota, exists = v.Storage.Quota(out.Tenant) })
		if !exists {
			return api.Capacity{}, tenantNotFound(out.Tenant)
		}
		out.Provisioned = p.Storage.UsageOf(out.Tenant).Bytes
		if out.Quota > 0 {
			left := allowance.Available(&p.NodeInput, out.Tenant, out.Quota)
			out.QuotaLeft, out.Largest = &left, min(out.Largest, left)
		}
	}
	out.Largest -= out.Largest % 4096 // a request for this size is not rounded up
	return out, nil
}
