package volumes

import (
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

func (m *Admin) capacity(r *http.Request) (any, error) {
	q, err := httpapi.ParseQuery(r, "replicas", "tenant")
	if err != nil {
		return nil, err
	}
	out := api.Capacity{APIVersion: api.Version}
	if out.Replicas, err = positive(q, "replicas", 1); err != nil {
		return nil, err
	}
	if out.Replicas > maxReplicas {
		return nil, api.Errorf(api.CodeUsage, "", "invalid replicas %d: must be 1 to %d", out.Replicas, maxReplicas)
	}
	if out.Tenant, err = tenantFor(principalOf(r), q.Get("tenant")); err != nil {
		return nil, err
	}
	p := m.View(r.Context())
	if p.Stale {
		return nil, api.Errorf(api.CodeNoQuorum, "clusteradm status", "the capacity is unknown, because there is no quorum")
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
			return nil, tenantNotFound(out.Tenant)
		}
		used := p.Storage.UsageOf(out.Tenant)
		if out.Provisioned = used.Bytes; out.Quota > 0 {
			left := used.Available(out.Quota)
			out.QuotaLeft, out.Largest = &left, min(out.Largest, left)
		}
	}
	out.Largest -= out.Largest % 4096 // a request for this size is not rounded up
	return out, nil
}
