package httpapi

import (
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
)

// Router serves the routes in its tables, each only to the callers that the route allows. A handler
// without a route is never called.
type Router struct {
	authorize func(r *http.Request, who api.Who) (*http.Request, error) // called before the body is read
	Handlers  map[string]http.Handler                                   // by pattern
	Routes    map[string]api.Route                                      // the routes that are served, by pattern
	mux       *http.ServeMux
	reads     *http.ServeMux // the handlers for ReadLocal

	// OnLeader wraps a handler so that it runs on the leader. A read that no leader can serve is
	// served locally.
	OnLeader func(read bool, h http.Handler) http.Handler
	// Missing returns the error that a reader gets for an object that is not found.
	Missing func(r *http.Request, err error) error
	// Guard, if it is set, sees every request after the authorization.
	Guard RequestGuard
}

// RequestGuard applies limits to requests and audits them.
type RequestGuard interface {
	// Serve runs h for an authorized request.
	Serve(w http.ResponseWriter, r *http.Request, route api.Route, h http.Handler)
	// Denied records a request that its authenticated caller may not make.
	Denied(r *http.Request, route api.Route, err error)
}

// NewRouter returns a router that calls authorize for each request. If authorize authenticates the
// caller but refuses the request, it returns the request together with the error.
func NewRouter(letIn func(*http.Request, api.Who) (*http.Request, error)) *Router {
	return &Router{authorize: letIn, Handlers: map[string]http.Handler{}, Routes: map[string]api.Route{},
		mux: http.NewServeMux(), reads: http.NewServeMux()}
}

// Handle registers the handler for a route in the tables.
func (t *Router) Handle(pattern string, h http.Handler) { t.Handlers[pattern] = h }

// HandleFunc is Handle for a function.
func (t *Router) HandleFunc(pattern string, h http.HandlerFunc) { t.Handle(pattern, h) }

// Serve activates the routes in table that have a handler.
func (t *Router) Serve(table []api.Route) {
	for _, r := range table {
		if h := t.Handlers[r.Pattern()]; h != nil {
			t.Routes[r.Pattern()] = r
			t.mux.Handle(r.Pattern(), h)
		}
	}
}

// ServeHTTP implements http.Handler.
func (t *Router) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	route := api.Route{Method: http.MethodGet, Who: api.ForReaders} // readers may learn that there is no such route
	if _, pattern := t.mux.Handler(r); pattern != "" {
		route = t.Routes[pattern]
	}
	if route.Path == api.PathClusterConf && AsksForSecrets(r) {
		route.Who = api.ForAdmins
	}
	r, err := t.authorize(r, route.Who)
	switch {
	case err != nil:
		if r != nil && t.Guard != nil {
			t.Guard.Denied(r, route, err)
		}
		w.Header().Set("Connection", "close") // a refused client must not be able to collect idle connections
		WriteError(w, err)
	case t.Guard != nil:
		t.Guard.Serve(w, r, route, t.mux)
	default:
		t.mux.ServeHTTP(w, r)
	}
}

// AsksForSecrets reports whether a request for the cluster's configuration includes the secrets.
func AsksForSecrets(r *http.Request) bool { return r.URL.Query().Get("secrets") == "1" }

// Read registers the handler for a GET. It runs on the leader if there is one, so that all nodes
// give the same response.
func (t *Router) Read(path string, h Handler) {
	read := func(r *http.Request) (any, error) {
		v, err := h(r)
		if err != nil && api.AsError(err).Code == api.CodeNotFound {
			err = t.Missing(r, err)
		}
		return v, err
	}
	t.Handle("GET "+path, t.OnLeader(true, Handler(read)))
	t.HandleLocal(path, read)
}

// Change registers a handler that makes a change. It runs only on the leader.
func (t *Router) Change(pattern string, h Handler) { t.Handle(pattern, t.OnLeader(false, h)) }
