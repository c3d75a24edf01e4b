package control

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// routes returns the /v1 router of a member, with the handlers of all features and of the node
// itself.
func (m *member) routes() *httpapi.Router {
	mux := httpapi.NewRouter(m.authorizeRequest)
	mux.OnLeader, mux.Guard = m.onLeader, m.users
	mux.Missing = func(r *http.Request, err error) error { return notFoundIn(m.view(r.Context()), err) }
	for _, p := range m.features.all {
		if p.Routes != nil {
			p.Routes(mux)
		}
	}
	mux.Read(api.PathStatus, func(r *http.Request) (any, error) { return m.lastKnownStatus(r), nil })
	mux.HandleFunc("GET "+api.PathEvents, m.d.events.serve)
	mux.Handle("GET "+api.PathEventHistory, httpapi.Handler(m.eventHistory))
	mux.Handle("POST "+api.PathInit, httpapi.Handler(m.alreadyMember))
	mux.Handle("POST "+api.PathJoin, httpapi.Handler(m.alreadyMember))

	// Routes between nodes.
	mux.Change("GET "+pathReadIndex, m.readIndexHandler)
	mux.Change("POST "+pathWorkerRequest, m.workerRequested)
	mux.Change("POST "+pathWorker, m.workerSet)

	// The local socket also serves these routes before the node is a member.
	mux.Handle("GET /healthz", httpapi.Handler(healthz))
	mux.Handle("GET /metrics", promhttp.HandlerFor(m.d.reg, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) { m.d.readyz(w) })

	mux.Serve(api.Routes)
	mux.Serve(m.nodeRoutes())
	return mux
}

func healthz(*http.Request) (any, error) { return map[string]string{"status": "ok"}, nil }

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

func (m *member) alreadyMember(*http.Request) (any, error) {
	return nil, api.Errorf(api.CodeExists, "clusteradm status",
		"this node is already a member of cluster %s", m.identity().Cluster)
}
