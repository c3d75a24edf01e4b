package targets

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
)

// Sessions serves the API for the sessions of all nodes.
type Sessions struct {
	localnode.Base
	Workers *supervisor.Workers
	Table   *lease.Table
	View    func(ctx context.Context) status.View
}

var routeNodeStats = httpapi.NodeRoute[api.None, api.NodeStats]("GET", pathNodeStats, api.ForMembers)

// Routes registers the handlers for sessions and statistics. Any node serves statistics, with or
// without quorum, because no decision depends on them.
func (se *Sessions) Routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListSessions, se.getSessions)
	httpapi.Change(mux, api.RouteKillSession, se.sessionKill)
	httpapi.Direct(mux, routeKill, se.killHandler) // served locally, not by the leader
	httpapi.Direct(mux, api.RouteGetStats, se.getStats)
	httpapi.Direct(mux, routeNodeStats, func(ctx context.Context, _ api.Principal, _ api.None) (api.NodeStats, error) {
		return se.LocalStats(ctx)
	})
}
