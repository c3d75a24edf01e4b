package access

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func (a *Access) hostRoutes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListHosts, a.hostList)
	httpapi.Change(mux, api.RouteCreateHost, a.hostCreate)
	httpapi.Change(mux, api.RouteSetHost, a.hostSet)
	httpapi.Change(mux, api.RouteRemoveHost, a.hostRemove)
	httpapi.Change(mux, api.RouteSetManagedHost, a.managedHost)
}

func (in *inventory) host(h *storage.Host) api.Host {
	var names []string
	for _, id := range h.VolumeIDs() {
		if v := in.storage.Volumes[id]; v != nil {
			names = append(names, v.Name)
		}
	}
	slices.Sort(names)
	return api.Host{Name: h.Name, Created: h.Created, Restricted: h.Volumes != "", Volumes: api.WordsOf(names...),
		Tenant: h.Tenant, ReportsRemoval: h.Tenant != "", Credential: in.hostCredential(h)}
}

func (a *Access) hostList(ctx context.Context, who api.Principal, _ api.None) (api.List[api.Host], error) {
	p := a.View(ctx)
	in := a.inventory()
	var out []api.Host
	for _, name := range slices.Sorted(maps.Keys(in.storage.Hosts)) {
		if h := in.storage.Hosts[name]; who.Sees(h.Tenant) {
			out = append(out, in.host(h))
		}
	}
	return httpapi.List("HostList", api.Status{Stale: p.Stale, Index: p.Index}, out), nil
}

// findHost returns the host in the request's path, if the caller may see it.
func findHost(in *inventory, who api.Principal, name string) (*storage.Host, error) {
	h := in.storage.Hosts[name]
	if h == nil || !who.Sees(h.Tenant) {
		return nil, api.Errorf(api.CodeNotFound, "clusteradm host list", "host %q not found", name)
	}
	return h, nil
}

// volumeIDs returns the UUIDs of volumes that are given by name or UUID.
func volumeIDs(s *storage.State, volumes api.Words) (ids []string, err error) {
	for _, name := range volumes.List() {
		v := s.Volumes[name]
		if v == nil {
			v = s.VolumeByName(name)
		}
		if v == nil {
			return nil, api.Errorf(api.CodeNotFound, "clusteradm volume list", "volume %q not found", name)
		}
		if v.Owner != "" {
			return nil, api.Errorf(api.CodeRefused, "clusteradm tenant list",
				"volume %s belongs to tenant %s, which attaches it to its own hosts", v.Name, v.Owner)
		}
		ids = append(ids, v.Config.UUID)
	}
	return ids, nil
}

// refuseNode returns an error if a new host would have the name of a node.
func (a *Access) refuseNode(name string) error {
	if _, known := a.Record(strings.ToLower(name)); known {
		return api.Errorf(api.CodeExists, "clusteradm disk attach VOLUME, on "+name,
			"%s is a cluster node and does not need a token", name)
	}
	return nil
}

func (a *Access) hostCreate(ctx context.Context, _ api.Principal, q api.HostCreate) (api.HostToken, error) {
	var volumes api.Words
	if q.Volumes != nil {
		if volumes = *q.Volumes; volumes == "" {
			return api.HostToken{}, api.Errorf(api.CodeUsage, "", "the list of volumes is empty; omit it to allow any free volume")
		}
	}
	set := storage.HostSet{Name: q.Name, Key: strings.Repeat("0", 64)}
	if err := set.Validate(); err != nil {
		return api.HostToken{}, err
	}
	if err := a.refuseNode(q.Name); err != nil {
		return api.HostToken{}, err
	}
	ids, err := volumeIDs(a.inventory().storage, volumes)
	if err != nil {
		return api.HostToken{}, err
	}
	x, err := a.sign(pki.Host, q.Name, api.CredentialCreate{CSR: q.CSR, ValidFor: q.ValidFor})
	if err != nil {
		return api.HostToken{}, err
	}
	set.Key, set.Issued, set.Expires, set.Volumes = x.Key, x.Issued, x.Expires, strings.Join(ids, ",")
	if _, err := apply[storage.Host](ctx, a, set); err != nil {
		return api.HostToken{}, err
	}
	return a.token(x), nil
}

func (a *Access) hostSet(ctx context.Context, who api.Principal, req api.Named[api.HostSet]) (api.Host, error) {
	q := req.Body
	given := slices.DeleteFunc([]bool{q.Volumes != "", q.AddVolumes != "", q.AnyVolume}, func(set bool) bool { return !set })
	if len(given) != 1 {
		return api.Host{}, api.Errorf(api.CodeUsage, "clusteradm host set --help",
			"change host: give exactly one of volumes, add_volumes and any_volume")
	}
	in := a.inventory()
	h, err := findHost(in, who, req.Name)
	switch {
	case err != nil:
		return api.Host{}, err
	case h.Tenant != "":
		return api.Host{}, api.Errorf(api.CodeRefused, "clusteradm host list",
			"only tenant %s can change which volumes its host %s may attach", h.Tenant, h.Name)
	case q.AddVolumes != "" && h.Volumes == "":
		return api.Host{}, api.Errorf(api.CodeRefused, advice.Run("host set %s --volume VOLUME", h.Name)+", to restrict it",
			"host %s is not restricted, so it may already attach any free volume", h.Name)
	}
	ids, err := volumeIDs(in.storage, q.Volumes+q.AddVolumes)
	if err != nil {
		return api.Host{}, err
	}
	changed, err := apply[storage.Host](ctx, a,
		storage.HostChange{Name: h.Name, Key: h.Key, Restrict: q.AddVolumes == "", Extend: q.AddVolumes != "", Volumes: ids})
	if err != nil {
		return api.Host{}, err
	}
	return in.host(&changed), nil
}

func (a *Access) hostRemove(ctx context.Context, who api.Principal, req api.ByName) (api.Done, error) {
	h, err := findHost(a.inventory(), who, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	if who.Kind == api.KindTenant && len(h.RevokedKeys()) > 0 { // the record keeps those keys from being registered again
		return api.Done{}, api.Errorf(api.CodeRefused, advice.Run("host remove %s", h.Name)+", as an administrator",
			"remove host %s: its record holds a key that an administrator has revoked", h.Name).WithReason(api.ReasonRevoked)
	}
	res, err := a.Apply(ctx, storage.HostRemove{Name: h.Name})
	return httpapi.Done(res, err, "host "+h.Name+" was removed and can no longer attach disks")
}

func (a *Access) managedHost(ctx context.Context, who api.Principal, req api.Named[api.ManagedHost]) (api.Host, error) {
	q := req.Body
	tenant := req.Name
	in := a.inventory()
	if _, exists := in.Tenants[tenant]; !exists || !who.Sees(tenant) {
		return api.Host{}, api.Errorf(api.CodeNotFound, "clusteradm tenant list", "tenant %q not found", tenant)
	}
	if rest, ok := strings.CutPrefix(q.Name, tenant+"."); !ok || rest == "" {
		return api.Host{}, api.Errorf(api.CodeUsage, "", "invalid host name %q: must be %s.NAME", q.Name, tenant)
	}
	if err := a.refuseNode(q.Name); err != nil {
		return api.Host{}, err
	}
	set := storage.HostSet{Name: q.Name, Key: strings.ToLower(q.Key), Tenant: tenant}
	if h := in.storage.Hosts[q.Name]; h != nil && h.Tenant == tenant && h.Key != "" && h.Key == set.Key {
		return in.host(h), nil // a driver repeats this before every attachment
	}
	h, err := apply[storage.Host](ctx, a, set)
	if err != nil {
		return api.Host{}, err
	}
	return in.host(&h), nil
}
