package volumes

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// serviceIndex finds the services and the shares of volumes.
type serviceIndex struct {
	services map[string][]string // by the name or UUID with which they refer to a volume
	shares   map[string][]string // by service
}

// servicesByVolume returns the index, which is empty for a principal that may not see services.
func (m *Lister) servicesByVolume(who api.Principal) (index serviceIndex) {
	if who.Sees("") {
		m.Cluster().Read(func(v machines.View) { index = indexServices(v.Services.State()) })
	}
	return index
}

func indexServices(st *service.State) serviceIndex {
	index := serviceIndex{map[string][]string{}, map[string][]string{}}
	for name, x := range st.Services {
		for _, volume := range x.Volumes() {
			index.services[volume] = append(index.services[volume], name)
		}
	}
	for name, share := range st.Sharing.Shares {
		index.shares[share.Service] = append(index.shares[share.Service], name)
	}
	return index
}

// describe sets the services and the shares of a volume. A previous version has those of its source.
func (index serviceIndex) describe(v *api.Volume, st *storage.State) {
	record := st.Volumes[v.UUID]
	if record != nil && record.IsView() && status.IsInternal(record) {
		record = st.Volumes[record.Source.Volume]
	}
	if record == nil {
		return
	}
	v.Services = slices.Concat(index.services[record.Name], index.services[record.Config.UUID])
	slices.Sort(v.Services)
	v.Services = slices.Compact(v.Services)
	for _, name := range v.Services {
		v.Shares = append(v.Shares, index.shares[name]...)
	}
	slices.Sort(v.Shares)
}
