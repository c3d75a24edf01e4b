package control

import (
	"context"
	"net/http"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// routes returns the /v1 router of a member, with the handlers of all features and of the node
// itself.
func (m *member) routes() *httpapi.Router {
	mux := httpapi.NewRouter(m.auth.authorizeRequest)
	mux.OnLeader, mux.Guard = m.onLeader, m.users
	mux.Missing = func(ctx context.Context, err error) error { return notFoundIn(m.view(ctx), err) }
	mux.RequireFormat = func(needed uint32, feature string) error {
		if _, us := m.leaderPeer(); us && m.base.Format() < needed {
			// A new leader may not have applied the upgrade yet. Without quorum, the last known format counts.
			_ = m.awaitCurrentState(m.ctx)
		}
		return localnode.RequireFormat(m.base.Format(), needed, feature)
	}
	for _, p := range m.features.all {
		if p.Routes != nil {
			p.Routes(mux)
		}
	}
	httpapi.Read(mux, api.RouteGetStatus, func(ctx context.Context, _ api.Principal, _ api.None) (api.Status, error) {
		return m.lastKnownStatus(ctx), nil
	})
	httpapi.Raw(mux, api.RouteEvents, m.d.events.serve)
	httpapi.Direct(mux, api.RouteGetEventHistory, m.eventHistory)
	httpapi.Direct(mux, api.RouteInit, func(context.Context, api.Principal, api.Init) (api.Done, error) { return m.alreadyMember() })
	httpapi.Direct(mux, api.RouteJoin, func(context.Context, api.Principal, api.Join) (api.Done, error) { return m.alreadyMember() })

	// Routes between nodes.
	httpapi.Change(mux, routeReadIndex, m.readIndexHandler)
	httpapi.Change(mux, routeWorkerRequest, m.workerRequested)
	httpapi.Change(mux, routeWorker, m.workerSet)

	// The local socket also serves these routes before the node is a member.
	httpapi.Raw(mux, api.RouteHealthz, func(w http.ResponseWriter, _ *http.Request, _ api.None) { healthz(w) })
	httpapi.Raw(mux, api.RouteReadyz, func(w http.ResponseWriter, _ *http.Request, _ api.None) { m.d.readyz(w) })
	metrics := promhttp.HandlerFor(m.d.reg, promhttp.HandlerOpts{})
	httpapi.Raw(mux, api.RouteMetrics, func(w http.ResponseWriter, r *http.Request, _ api.None) { metrics.ServeHTTP(w, r) })
	return mux
}

func healthz(w http.ResponseWriter) {
	httpapi.WriteJSON(w, http.StatusOK, map[string]string{"status": "ok"})
}

// These paths are used between nodes, not by users.
const (
	pathReadIndex     = "/v1/cluster/read-index"
	pathWorkerRequest = "/v1/cluster/worker-request"
)

// notFoundIn returns the error for an object that is missing from the cluster view p. Without
// quorum the object may still exist, because a node that has just started knows only its last
// snapshot.
func notFoundIn(p status.View, err error) error {
	if !p.Stale {
		return err
	}
	return api.Errorf(api.CodeNoQuorum, "clusteradm status",
		"the cluster has no quorum, and the last state known to %s (index %d) may be out of date: %v", p.Node, p.Index, err)
}

func (m *member) alreadyMember() (api.Done, error) {
	return api.Done{}, api.Errorf(api.CodeExists, "clusteradm status",
		"this node is already a member of cluster %s; to start over, see clusterd reset --help", m.identity().Cluster)
}
