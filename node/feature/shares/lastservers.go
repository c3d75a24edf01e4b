package shares

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// lastServers has the last file server of each address. Clients know only the address, so a record
// outlasts its service.
var lastServers = setting.Key[map[string]nashost.LastServer]{Name: "shares.last-servers"}

// LastServers returns the last file server of each address.
func LastServers(view machines.View) map[string]nashost.LastServer {
	all, _ := lastServers.In(view) // without a valid record, a server relies on its volume
	return all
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
	_, err := lastServers.Update(ctx, f.Host, func(all *map[string]nashost.LastServer) error {
		return putLastServer(all, f.state().List(), from, body)
	})
	return 0, err
}

// putLastServer adds the report of a node. It drops the records of unused addresses that have no clients.
func putLastServer(all *map[string]nashost.LastServer, services []*service.Service, from string, body ipc.LastServerBody) error {
	if !slices.ContainsFunc(services, func(x *service.Service) bool {
		return x.Owner != nil && x.Owner.Node == from && hasAddress(x, body.Address)
	}) {
		return api.Errorf(api.CodeRefused, "", "node %s has no NAS service with the address %.40q", from, body.Address)
	}
	if *all == nil {
		*all = map[string]nashost.LastServer{}
	}
	(*all)[body.Address] = body.Server
	maps.DeleteFunc(*all, func(address string, s nashost.LastServer) bool {
		return s.Complete && len(s.Clients) == 0 &&
			!slices.ContainsFunc(services, func(x *service.Service) bool { return hasAddress(x, address) })
	})
	return nil
}
