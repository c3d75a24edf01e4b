package volumes

import (
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (m *Admin) getVolume(r *http.Request) (any, error) {
	p, who := m.LastKnown(r), principalOf(r)
	v, err := showVolume(p, who, r.PathValue("name"))
	if err != nil {
		return nil, err
	}
	v.UsedBy = status.UsedBy(&p, who, m.Uses(v.UUID))
	return v, nil
}

// listVolumes lists the caller's volumes by name. Unless the request filters or sorts them by their
// fields, it computes the health of the requested page only.
func (m *Admin) listVolumes(r *http.Request) (any, error) {
	q, err := httpapi.ParseQuery(r, "selector", "tenant", "limit")
	if err != nil {
		return nil, err
	}
	who := principalOf(r)
	tenant, err := tenantFor(who, q.Get("tenant"))
	if err != nil {
		return nil, err
	}
	if q.Has("tenant") && !m.tenantExists(tenant) {
		return nil, tenantNotFound(tenant)
	}
	var selector api.Selector
	if q.Has("selector") {
		if selector, err = api.ParseSelector(q.Get("selector")); err != nil {
			return nil, err
		}
	}
	limit, err := positive(q, "limit", 0)
	if err != nil {
		return nil, err
	}

	p := m.LastKnown(r)
	var page []*storage.Volume
	total, after := 0, q.Get("after")
	if q.Get("q") != "" || q.Has("sort") { // package httpapi selects the page
		limit, after = 0, ""
	}
	for _, v := range p.Storage.Volumes {
		if (tenant == "" || v.Owner == tenant) && selector.Matches(v.Labels) {
			if total++; v.Name > after {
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
	if limit > 0 || after != "" {
		list.Total, list.Next = total, next
	}
	return list, nil
}

// positive returns the value of a numeric query parameter, or fallback if the parameter is missing.
func positive(q url.Values, name string, fallback int) (int, error) {
	if !q.Has(name) {
		return fallback, nil
	}
	n, err := strconv.Atoi(q.Get(name))
	if err != nil || n < 1 {
		return 0, api.Errorf(api.CodeUsage, "", "invalid %s %q: must be a positive integer", name, q.Get(name))
	}
	return n, nil
}
