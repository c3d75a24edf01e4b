package httpapi

import (
	"context"
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
)

// localRead is the handler of a GET, for calls within the process.
type localRead Handler

// localResult takes the place of the http.ResponseWriter in a call of a localRead.
type localResult struct {
	http.ResponseWriter
	value any
	err   error
}

// ServeHTTP implements http.Handler, so that an http.ServeMux sets the path values of r.
func (h localRead) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if result, ok := w.(*localResult); ok {
		result.value, result.err = h(r)
	}
}

// localRequest returns the GET request for target, which is a path with a query, and its route.
func (t *Router) localRequest(ctx context.Context, target string) (*http.Request, *api.Declaration, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, target, http.NoBody)
	if err == nil {
		h, pattern := t.reads.Handler(r)
		if _, ok := h.(localRead); ok { // and not a redirection to a clean path
			return r, t.Routes[pattern], nil
		}
	}
	return nil, nil, api.Errorf(api.CodeUsage, "", "no route reads %.200q", target)
}

// ReadRoute returns the watchable route that ReadLocal would use for target.
func (t *Router) ReadRoute(target string) (*api.Declaration, error) {
	_, route, err := t.localRequest(context.Background(), target)
	return route, err
}

// ReadLocal calls the handler that is registered for target, which is a path with a query.
// The handler runs on this node and on behalf of a viewer. No api.ListQuery is applied to its result.
func (t *Router) ReadLocal(ctx context.Context, target string) (any, error) {
	r, _, err := t.localRequest(ctx, target)
	if err != nil {
		return nil, err
	}
	var result localResult
	t.reads.ServeHTTP(&result, WithCaller(r, Caller{Principal: api.Principal{Kind: api.KindUser, Role: api.RoleViewer}}))
	return result.value, result.err
}
