// Package maintenance prepares nodes for planned work. It moves primaries and the Raft leadership
// away from drained nodes, reports whether a node can be stopped safely, and restarts the workers
// that an upgrade left running. The planner of services moves the services of drained nodes.
package maintenance

import (
	"context"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// These paths are used between nodes. The receiving node handles the request itself.
const (
	pathHeldLocks      = "/v1/cluster/held-locks"
	pathRestartWorkers = "/v1/cluster/restart-workers"
)

type maintenance struct {
	feature.Deps
	primaries *volumes.Primaries

	transfers  transferSchedule // used only by the task that transfers the leadership
	restarting sync.Mutex       // held while the workers of a node restart

	mu          sync.Mutex
	failedMoves map[string]failedMove // by volume name
	lastRestart env.Boot              // when this node last completed a restart request as the leader
}

// New returns the maintenance feature of the control process.
func New(deps feature.Deps, primaries *volumes.Primaries) feature.Feature {
	m := &maintenance{Deps: deps, primaries: primaries}
	return feature.Feature{
		Routes: m.routes,
		LeaderTasks: []leader.Task{
			deps.InfrequentTask("forget the drain of removed nodes", m.forgetRemoved),
			deps.InfrequentTask("move the leadership from a drained node", m.moveLeadership),
			{Name: "move primaries from drained nodes", Every: leader.SlowInterval, Limit: time.Minute, Run: m.movePrimaries},
		},
	}
}

var routeHeldLocks = httpapi.NodeRoute[api.None, api.List[api.Obstacle]]("GET", pathHeldLocks, api.ForMembers)

// routeRestartWorker restarts one old worker of the receiving node.
var routeRestartWorker = httpapi.NodeRoute[api.ByName, api.Done]("POST", pathRestartWorkers+"/{name}", api.ForMembers)

// routeRestartWorkers restarts all of them. It is the only such route that release 0.4.0 sends and serves.
var routeRestartWorkers = httpapi.NodeRoute[api.None, api.Done]("POST", pathRestartWorkers, api.ForMembers)

func (m *maintenance) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteGetDrain, m.showDrain)
	httpapi.Change(mux, api.RouteSetDrain, m.setDrain)
	httpapi.Read(mux, api.RouteGetOldWorkers, m.showOldWorkers)
	httpapi.Change(mux, api.RouteRestartWorkers, m.restartWorkers)
	httpapi.Direct(mux, routeHeldLocks, func(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.Obstacle], error) {
		return api.List[api.Obstacle]{Items: m.localLocks(ctx)}, nil
	})
	httpapi.Direct(mux, routeRestartWorkers, func(ctx context.Context, _ api.Principal, _ api.None) (api.Done, error) {
		return api.Done{APIVersion: api.Version}, m.restartLocalWorkers(ctx, restartOrder...)
	})
	httpapi.Direct(mux, routeRestartWorker, func(ctx context.Context, _ api.Principal, q api.ByName) (api.Done, error) {
		return api.Done{APIVersion: api.Version}, m.restartLocalWorkers(ctx, ipc.Kind(q.Name))
	})
}

// leaderView returns the cluster view, or an error if no leader has confirmed it.
func (m *maintenance) leaderView(ctx context.Context) (*status.View, error) {
	p := m.View(ctx)
	if p.Stale {
		return nil, api.Errorf(api.CodeNoQuorum, "clusteradm status",
			"the cluster has no quorum, so the state of its nodes is unknown")
	}
	return &p, nil
}

func nodeNotFound(node string) error {
	return api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", node)
}
