package access

import (
	"maps"
	"net/http"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func (a *Access) tenantRoutes(mux *httpapi.Router) {
	mux.Read(api.PathTenants, a.tenantList)
	mux.Change("POST "+api.PathTenants, a.tenantCreate)
	mux.Change("POST "+api.PathTenants+"/{name}", a.tenantSet)
	mux.Change("DELETE "+api.PathTenants+"/{name}", a.tenantRemove)
	mux.Change("POST "+api.PathTenants+"/{name}/tokens", a.tenantToken)
}

func tenantOf(t records.Tenant, s *storage.State) api.Tenant {
	used := s.UsageOf(t.Name)
	return api.Tenant{Name: t.Name, Quota: t.Quota, Provisioned: used.Bytes, Volumes: used.Volumes, Hosts: used.Hosts}
}

func (a *Access) tenantList(r *http.Request) (any, error) {
	p, caller := a.View(r.Context()), httpapi.CallerOf(r).Principal
	in := a.inventory()
	var out []api.Tenant
	for _, name := range slices.Sorted(maps.Keys(in.Tenants)) {
		if caller.Sees(name) {
			out = append(out, tenantOf(in.Tenants[name], in.storage))
		}
	}
	return httpapi.List("TenantList", api.Status{Stale: p.Stale, Index: p.Index}, out), nil
}

func (a *Access) tenantCreate(r *http.Request) (any, error) {
	q, err := decode[api.TenantCreate](a, r, "tenants")
	if err != nil {
		return nil, err
	}
	x, err := a.issue(r.Context(), pki.Tenant, q.Name, q.CredentialCreate,
		records.CredentialAdd{Mode: records.ToNew, Quota: q.Quota})
	if err != nil {
		return nil, err
	}
	return api.TenantToken(a.token(x)), nil
}

func (a *Access) tenantToken(r *http.Request) (any, error) {
	q, err := decode[api.CredentialCreate](a, r, "tenants")
	if err != nil {
		return nil, err
	}
	x, err := a.issue(r.Context(), pki.Tenant, r.PathValue("name"), q, records.CredentialAdd{Mode: records.ToExisting})
	if err != nil {
		return nil, err
	}
	return api.TenantToken(a.token(x)), nil
}

func (a *Access) tenantSet(r *http.Request) (any, error) {
	q, err := decode[api.TenantSet](a, r, "tenants")
	if err != nil {
		return nil, err
	}
	if q.Quota == nil {
		return nil, api.Errorf(api.CodeUsage, "", "change tenant: the field quota is missing; 0 means no limit")
	}
	t, err := apply[records.Tenant](r.Context(), a, records.TenantSet{Name: r.PathValue("name"), Quota: *q.Quota})
	if err != nil {
		return nil, err
	}
	return tenantOf(t, a.inventory().storage), nil
}

func (a *Access) tenantRemove(r *http.Request) (any, error) {
	name := r.PathValue("name")
	if err := a.require("tenants"); err != nil {
		return nil, err
	}
	res, err := a.Apply(r.Context(), records.TenantRemove{Name: name})
	return httpapi.Done(res, err, "tenant "+name+" is removed, and all its tokens are revoked")
}
