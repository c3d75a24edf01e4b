package httpapi

import (
	"context"
	"net/http"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

// Router serves the routes that have a handler, each only to the callers that the route allows.
// Read, Change, Direct, Dispatch and Raw register the handlers.
type Router struct {
	authorize func(r *http.Request, who api.Who) (*http.Request, error) // called before the body is read
	Routes    map[string]*api.Declaration                               // the routes that are served, by pattern
	mux       *http.ServeMux
	reads     *http.ServeMux  // the handlers for ReadLocal
	calls     map[string]call // the handlers for Call, by pattern

	// OnLeader wraps a handler so that it runs on the leader. A read that no leader can serve is
	// served locally.
	OnLeader func(read bool, h http.Handler) http.Handler
	// Missing returns the error that a reader gets for an object that is not found.
	Missing func(ctx context.Context, err error) error
	// RequireFormat returns an error if the cluster format is older than the one that a feature needs.
	RequireFormat func(needed uint32, feature string) error
	// Guard, if it is set, sees every request after the authorization.
	Guard RequestGuard
}

// RequestGuard applies limits to requests and audits them.
type RequestGuard interface {
	// Serve runs h for an authorized request.
	Serve(w http.ResponseWriter, r *http.Request, route *api.Declaration, h http.Handler)
	// Denied records a request that its authenticated caller may not make.
	Denied(r *http.Request, route *api.Declaration, err error)
}

// noRoute applies to a request that matches no route. Readers may learn that there is none.
var noRoute = &api.Declaration{Route: api.Route{Method: http.MethodGet, Who: api.ForReaders},
	Rules: api.Rules{Audit: api.AuditNever, Browser: api.BrowserAny}}

// NewRouter returns a router that calls authorize for each request. If authorize authenticates the
// caller but refuses the request, it returns the request together with the error.
func NewRouter(authorize func(*http.Request, api.Who) (*http.Request, error)) *Router {
	return &Router{authorize: authorize, Routes: map[string]*api.Declaration{},
		mux: http.NewServeMux(), reads: http.NewServeMux(), calls: map[string]call{}}
}

// NodeRoute declares a route between nodes. It accepts unknown query parameters, which a node of a
// later release may send.
func NodeRoute[Q, R any](method, path string, who api.Who) api.Endpoint[Q, R] {
	rules := api.Rules{AcceptUnknown: true}
	if method == http.MethodGet {
		rules.Audit = api.AuditNever
	}
	return api.NewEndpoint[Q, R](method, path, who, rules)
}

// ServeHTTP implements http.Handler.
func (t *Router) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	route := noRoute
	if _, pattern := t.mux.Handler(r); t.Routes[pattern] != nil {
		route = rulesFor(t.Routes[pattern], r)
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

// rulesFor returns d with the stricter rules that the query of r selects, if there are any.
func rulesFor(d *api.Declaration, r *http.Request) *api.Declaration {
	if d.Raised == nil || !slices.ContainsFunc(r.URL.Query()[d.Raised.Parameter], isTrue) {
		return d
	}
	raised := *d
	raised.Who, raised.Rules = d.Raised.Who, d.Raised.Rules
	return &raised
}
