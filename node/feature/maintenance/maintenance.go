// Package maintenance prepares nodes for planned work. It moves primaries and the Raft leadership
// away from drained nodes, reports whether a node can be stopped safely, and restarts the workers
// that an upgrade left running. The planner of services moves the services of drained nodes.
package maintenance

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// These paths are used between nodes. The receiving node handles the request itself.
const (
	pathHeldLocks      = "/v1/cluster/held-locks"
	pathRestartWorkers = "/v1/cluster/restart-workers"
)

type maintenance struct {
	feature.Deps
	volumes *volumes.Admin

	transfers  transferSchedule // used only by the task that transfers the leadership
	restarting sync.Mutex       // held while the workers of a node restart

	mu          sync.Mutex
	failedMoves map[string]failedMove // by volume name
	lastRestart env.Boot              // when this node last completed a restart request as the leader
}

// New returns the maintenance feature of the control process.
func New(deps feature.Deps, admin *volumes.Admin) feature.Feature {
	m := &maintenance{Deps: deps, volumes: admin}
	return feature.Feature{
		Routes: m.routes,
		NodeRoutes: []api.Route{
			{Method: "GET", Path: pathHeldLocks, Who: api.ForMembers, Out: api.List[api.Obstacle]{}},
			{Method: "POST", Path: pathRestartWorkers, Who: api.ForMembers, Out: api.Done{}},
		},
		LeaderTasks: []leader.Task{
			deps.InfrequentTask("forget the drain of removed nodes", m.forgetRemoved),
			deps.InfrequentTask("move the leadership from a drained node", m.moveLeadership),
			{Name: "move primaries from drained nodes", Every: leader.SlowInterval, Limit: time.Minute, Run: m.movePrimaries},
		},
	}
}

func (m *maintenance) routes(mux *httpapi.Router) {
	mux.Read(api.PathNodes+"/{name}/drain", m.showDrain)
	mux.Change("POST "+api.PathNodes+"/{name}/drain", m.setDrain)
	mux.Read(api.PathOldWorkers, m.showOldWorkers)
	mux.Change("POST "+api.PathOldWorkers+"/{name}", m.restartWorkers)
	mux.Handle("GET "+pathHeldLocks, httpapi.Handler(func(r *http.Request) (any, error) {
		return api.List[api.Obstacle]{Items: m.localLocks(r.Context())}, nil
	}))
	mux.Handle("POST "+pathRestartWorkers, httpapi.Handler(func(r *http.Request) (any, error) {
		return api.Done{APIVersion: api.Version}, m.restartLocalWorkers(r.Context())
	}))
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
