package targets

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The statistics and events of the storage worker are fetched over separate connections (ipc.Ask).
// A slow worker or frequent queries therefore never delay a lease or a state update.

// pathNodeStats is the route that returns only this node's statistics.
const pathNodeStats = "/v1/cluster/stats"

// statsTimeout limits a query to a worker or a node. A list with one node missing is more useful
// than a late one.
const statsTimeout = 2 * time.Second

// LocalStats returns the statistics of this node's storage worker.
func (se *Sessions) LocalStats(ctx context.Context) (api.NodeStats, error) {
	var s api.NodeStats
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	err := ipc.Query(ctx, ipc.Socket(se.Config.RunDir, ipc.Storage), ipc.TStats, struct{}{}, &s)
	if err != nil {
		return s, api.Errorf(api.CodeUnreachable, "clusteradm status", "query the storage worker of %s: %v",
			se.Self().Node, err)
	}
	s.Node = se.Self().Node // the worker may not know the node name yet
	return s, nil
}

// all queries every active storage node, or only the named one. A node that does not respond is
// listed with the error.
func (se *Sessions) all(ctx context.Context, only string) []api.NodeStats {
	type node struct {
		p    localnode.Peer
		self bool
	}
	var nodes []node
	se.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Roles.Storage && (only == "" || r.Name == only) {
				nodes = append(nodes, node{localnode.PeerOf(r.Name, r.Addresses), r.Name == se.Self().Node})
			}
		}
	})
	out := make([]api.NodeStats, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, statsTimeout+time.Second/2)
			defer cancel()
			var err error
			if n.self {
				out[i], err = se.LocalStats(ctx)
			} else {
				out[i], err = api.Call(ctx, se.Client(n.p), routeNodeStats, api.None{})
			}
			if err != nil {
				out[i] = api.NodeStats{Error: err.Error(), Time: se.Clock.Wall(), LUNs: []api.LUNStats{},
					Sessions: []api.Session{}}
			}
			out[i].Node = n.p.Name
		})
	}
	wg.Wait()
	slices.SortFunc(out, func(a, b api.NodeStats) int { return strings.Compare(a.Node, b.Node) })
	return out
}

func (se *Sessions) getStats(ctx context.Context, _ api.Principal, req api.StatsQuery) (api.Stats, error) {
	only := req.Node
	ns := se.all(ctx, only)
	if only != "" && len(ns) == 0 {
		return api.Stats{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "storage node %q not found", only)
	}
	return api.Stats{APIVersion: api.Version, Nodes: ns}, nil
}

func (se *Sessions) getSessions(ctx context.Context, _ api.Principal, req api.SessionQuery) (api.List[api.Session], error) {
	p := se.View(ctx)
	var renewed []api.Session
	for _, l := range p.Leases {
		if l.Left > 0 || !req.Brief { // the report of a node without a lease may be arbitrarily old
			renewed = append(renewed, l.Sessions...)
		}
	}
	var asked []api.NodeStats
	if !req.Brief || p.Stale { // only a leader has the reports
		asked = se.all(ctx, "")
	}
	out := status.Sessions(renewed, asked)
	slices.SortFunc(out, func(a, b api.Session) int {
		return strings.Compare(a.Node+a.Target+a.Initiator+a.ISID, b.Node+b.Target+b.Initiator+b.ISID)
	})
	return api.List[api.Session]{APIVersion: api.Version, Kind: "SessionList", Stale: p.Stale, Index: p.Index, Items: out}, nil
}
