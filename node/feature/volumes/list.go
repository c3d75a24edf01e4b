package volumes

import (
	"context"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Lister describes volumes and the capacity of the cluster.
type Lister struct {
	feature.Deps
	// Backups returns api.Volume.Backups for the volume with the given UUID. It may be nil.
	Backups func(uuid string) *api.VolumeBackups

	catalog *Catalog
}

func (m *Lister) getVolume(ctx context.Context, who api.Principal, req api.ByName) (api.Volume, error) {
	p := m.LastKnown(ctx)
	v, err := showVolume(p, who, req.Name)
	if err != nil {
		return api.Volume{}, err
	}
	record := p.Storage.FindVolumeFor(who.Tenant, v.UUID)
	v.UsedBy = status.UsedBy(&p, who, m.Uses(record.Config.UUID))
	v.Settings = describeSettings(record.Settings())
	m.servicesByVolume(who).describe(&v, p.Storage)
	if m.Backups != nil {
		v.Backups = m.Backups(record.Config.UUID)
	}
	return v, nil
}

// listVolumes lists the caller's volumes by name. Unless the request filters or sorts them by their
// fields, it computes the health of the requested page only.
func (m *Lister) listVolumes(ctx context.Context, who api.Principal, req api.VolumeQuery) (api.List[api.Volume], error) {
	tenant, err := tenantFor(who, req.Tenant)
	if err != nil {
		return api.List[api.Volume]{}, err
	}
	if req.Tenant != "" && !m.catalog.TenantExists(tenant) {
		return api.List[api.Volume]{}, tenantNotFound(tenant)
	}

	p := m.LastKnown(ctx)
	var page []*storage.Volume
	total, limit, after := 0, 0, ""
	if q := req.List; q != nil && q.Filter == "" && q.Sort == "" { // otherwise package httpapi selects the page
		limit, after = q.Limit, q.After
	}
	for _, v := range p.Storage.Volumes {
		if (tenant == "" || v.Owner == tenant) && status.SeesVolume(who, v) && req.Selector.Matches(v.Labels) {
			total++
			if v.Name > after {
				page = append(page, v)
			}
		}
	}
	slices.SortFunc(page, func(a, b *storage.Volume) int { return strings.Compare(a.Name, b.Name) })
	next := ""
	if limit > 0 && len(page) > limit {
		page, next = page[:limit], page[limit-1].Name
	}
	list := httpapi.List("VolumeList", api.Status{Stale: p.Stale, Index: p.Index}, status.VolumesOf(p, who, page...))
	users := m.servicesByVolume(who)
	for i := range list.Items {
		users.describe(&list.Items[i], p.Storage)
	}
	if limit > 0 || after != "" {
		list.Total, list.Next = total, next
	}
	return list, nil
}
