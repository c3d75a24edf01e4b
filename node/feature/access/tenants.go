package access

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func (a *Access) tenantRoutes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListTenants, a.tenantList)
	httpapi.Change(mux, api.RouteCreateTenant, a.tenantCreate)
	httpapi.Change(mux, api.RouteSetTenant, a.tenantSet)
	httpapi.Change(mux, api.RouteRemoveTenant, a.tenantRemove)
	httpapi.Change(mux, api.RouteCreateTenantToken, a.tenantToken)
}

func tenantOf(t records.Tenant, s *storage.State) api.Tenant {
	used := s.UsageOf(t.Name)
	return api.Tenant{Name: t.Name, Quota: t.Quota, Provisioned: used.Bytes, Volumes: used.Volumes - used.HiddenVolumes,
		Hosts: used.Hosts, OverAllowance: slices.Contains(s.OverAllowance, t.Name)}
}

func (a *Access) tenantList(ctx context.Context, who api.Principal, _ api.None) (api.List[api.Tenant], error) {
	p := a.View(ctx)
	in := a.inventory()
	var out []api.Tenant
	retained := p.Retained()
	for _, name := range slices.Sorted(maps.Keys(in.Tenants)) {
		if who.Sees(name) {
			t := tenantOf(in.Tenants[name], in.storage)
			t.Retained = retained[name].Bytes
			out = append(out, t)
		}
	}
	return httpapi.List("TenantList", api.Status{Stale: p.Stale, Index: p.Index}, out), nil
}

func (a *Access) tenantCreate(ctx context.Context, _ api.Principal, q api.TenantCreate) (api.TenantToken, error) {
	x, err := a.issue(ctx, pki.Tenant, q.Name, q.CredentialCreate,
		records.CredentialAdd{Mode: records.ToNew, Quota: q.Quota})
	if err != nil {
		return api.TenantToken{}, err
	}
	return api.TenantToken(a.token(x)), nil
}

func (a *Access) tenantToken(ctx context.Context, _ api.Principal,
	req api.Named[api.CredentialCreate]) (api.TenantToken, error) {
	q := req.Body
	x, err := a.issue(ctx, pki.Tenant, req.Name, q, records.CredentialAdd{Mode: records.ToExisting})
	if err != nil {
		return api.TenantToken{}, err
	}
	return api.TenantToken(a.token(x)), nil
}

func (a *Access) tenantSet(ctx context.Context, _ api.Principal, req api.Named[api.TenantSet]) (api.Tenant, error) {
	q := req.Body
	if q.Quota == nil {
		return api.Tenant{}, api.Errorf(api.CodeUsage, "", "change tenant: the field quota is missing; 0 means no limit")
	}
	t, err := apply[records.Tenant](ctx, a, records.TenantSet{Name: req.Name, Quota: *q.Quota})
	if err != nil {
		return api.Tenant{}, err
	}
	p, out := a.View(ctx), tenantOf(t, a.inventory().storage)
	out.Retained = p.Retained()[t.Name].Bytes
	return out, nil
}

func (a *Access) tenantRemove(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := req.Name
	res, err := a.Apply(ctx, records.TenantRemove{Name: name})
	return httpapi.Done(res, err, "tenant "+name+" is removed, and all its tokens are revoked")
}
