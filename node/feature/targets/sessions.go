package targets

import (
	"context"
	"net/http"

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

// NodeRoutes lists this package's routes between nodes.
var NodeRoutes = []api.Route{
	{Method: "POST", Path: pathKill, Who: api.ForMembers, In: killRequest{}, Out: api.Done{}},
	{Method: "GET", Path: pathNodeStats, Who: api.ForMembers, Out: api.NodeStats{}},
}

// Routes registers the handlers for sessions and statistics. Any node serves statistics, with or
// without quorum, because no decision depends on them.
func (se *Sessions) Routes(mux *httpapi.Router) {
	mux.Read(api.PathSessions, se.getSessions)
	mux.Change("DELETE "+api.PathSessions+"/{node}/{tsih}", se.sessionKill)
	mux.Handle("POST "+pathKill, httpapi.Handler(se.killHandler)) // served locally, not by the leader
	mux.Handle("GET "+api.PathStats, httpapi.Handler(se.getStats))
	mux.Handle("GET "+pathNodeStats, httpapi.Handler(func(r *http.Request) (any, error) { return se.LocalStats(r.Context()) }))
}
