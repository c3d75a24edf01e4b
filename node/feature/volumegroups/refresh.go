package volumegroups

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// pathRefresh is the route through which a node makes another one refresh a logical volume.
const pathRefresh = "/v1/cluster/logical-volume-refresh"

// refreshTime limits the refresh on all hosts.
const refreshTime = time.Minute

var routeRefresh = ipc.RefreshRoute(pathRefresh, api.ForMembers)

func (g *volumeGroups) routes(mux *httpapi.Router) {
	httpapi.Direct(mux, ipc.RouteRefreshHosts, g.refreshHosts)
	httpapi.Direct(mux, routeRefresh, refreshHere)
}

// refreshHosts refreshes a logical volume on the given hosts, and names each host that has failed.
func (g *volumeGroups) refreshHosts(ctx context.Context, _ api.Principal, q ipc.RefreshRequest) (api.Done, error) {
	ctx, cancel := context.WithTimeout(ctx, refreshTime)
	defer cancel()
	failures := make([]error, len(q.Hosts))
	var wg sync.WaitGroup
	for i, host := range q.Hosts {
		wg.Go(func() {
			peer, err := g.Peer(host)
			if err == nil {
				_, err = api.Call(ctx, g.Client(peer), routeRefresh, ipc.RefreshRequest{Volume: q.Volume})
			}
			if err != nil {
				failures[i] = fmt.Errorf("%s: %w", host, err)
			}
		})
	}
	wg.Wait()
	if err := errors.Join(failures...); err != nil {
		return api.Done{}, api.Errorf(api.CodeRefused, "run lvchange --refresh on those hosts", "%v", err)
	}
	return api.Done{}, nil
}

// refreshHere refreshes a logical volume if it is active on this host.
func refreshHere(ctx context.Context, _ api.Principal, q ipc.RefreshRequest) (api.Done, error) {
	lv, err := sharedlv.Parse(q.Volume)
	if err != nil {
		return api.Done{}, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	if lv.Device().Size == 0 {
		return api.Done{}, nil
	}
	return api.Done{}, lv.Refresh(ctx)
}
