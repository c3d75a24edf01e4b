package shares

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nashost"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// lastServer is the record of an address.
type lastServer struct {
	nashost.LastServer
	// Lineage is the lineage that the service's volume had when the server was recorded.
	Lineage string `json:"lineage,omitempty"`
}

// lastServers has the last file server of each address. Clients know only the address, so a record
// outlasts its service.
var lastServers = setting.Key[map[string]lastServer]{Name: "shares.last-servers", Purpose: "recording SMB clients"}

// LastServers returns the last file server of each address.
func LastServers(st *service.State, view machines.View) map[string]nashost.LastServer {
	all, _ := lastServers.In(view) // without a valid record, a server relies on its volume
	return afterForcedQuorum(all, st.List(), view.Storage.Shared())
}

// afterForcedQuorum returns the servers of the records. A forced quorum may take a volume back in time
// without a new generation, so a server from before it gets a generation that no volume has.
func afterForcedQuorum(all map[string]lastServer, services []*service.Service, volumes *storage.State) map[string]nashost.LastServer {
	out := map[string]nashost.LastServer{}
	for address, s := range all {
		if v := volumeAt(address, services, volumes); v != nil && v.Config.RolledBack() && v.Config.Lineage != s.Lineage {
			s.Generation += ".discarded"
		}
		out[address] = s.LastServer
	}
	return out
}

// volumeAt returns the volume that is served at an address, or nil.
func volumeAt(address string, services []*service.Service, volumes *storage.State) *storage.Volume {
	for _, x := range services {
		if n, ok := resource.NASOf(x.InUse()); ok && n.Address.Addr().String() == address {
			return volumes.FindVolume(n.Volume)
		}
	}
	return nil
}

// hasAddress reports whether a service is a NAS service with the address, before or after a pending edit.
func hasAddress(x *service.Service, address string) bool {
	return slices.ContainsFunc([]*service.Spec{x.InUse(), &x.Spec}, func(spec *service.Spec) bool {
		n, ok := resource.NASOf(spec)
		return ok && n.Address.Addr().String() == address
	})
}

// recordLastServer handles ipc.ShareLastServer.
func (f *shares) recordLastServer(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var body ipc.LastServerBody
	if err := json.Unmarshal(q.Body, &body); err != nil || len(body.Server.Clients) > nashost.MaxLastClients {
		return 0, api.Errorf(api.CodeUsage, "", "worker request %s is invalid or has too many clients", q.Kind)
	}
	if err := localnode.RequireFormat(f.Format(), ipc.FormatWithLastServers, lastServers.Purpose); err != nil {
		return 0, err
	}
	_, err := lastServers.Update(ctx, f.Host, func(all *map[string]lastServer) error {
		return putLastServer(all, f.state().List(), f.Storage(), from, body)
	})
	return 0, err
}

// putLastServer adds the report of a node. It drops the records of unused addresses that have no clients.
func putLastServer(all *map[string]lastServer, services []*service.Service, volumes *storage.State, from string,
	body ipc.LastServerBody) error {
	if !slices.ContainsFunc(services, func(x *service.Service) bool {
		return x.Owner != nil && x.Owner.Node == from && hasAddress(x, body.Address)
	}) {
		return api.Errorf(api.CodeRefused, "", "node %s has no NAS service with the address %.40q", from, body.Address)
	}
	if *all == nil {
		*all = map[string]lastServer{}
	}
	record := lastServer{LastServer: body.Server}
	if v := volumeAt(body.Address, services, volumes); v != nil {
		record.Lineage = v.Config.Lineage
	}
	(*all)[body.Address] = record
	maps.DeleteFunc(*all, func(address string, s lastServer) bool {
		return s.Complete && len(s.Clients) == 0 &&
			!slices.ContainsFunc(services, func(x *service.Service) bool { return hasAddress(x, address) })
	})
	return nil
}
