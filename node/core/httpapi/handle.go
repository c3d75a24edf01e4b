package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"reflect"

	"github.com/blockhouse-san/blockhouse/api"
)

// Func handles the decoded request q of the principal who. CallerOf(ctx) describes the caller
// further. The result is ignored if there is an error.
type Func[Q, R any] func(ctx context.Context, who api.Principal, q Q) (R, error)

// RawFunc handles a request whose path and query are decoded into q. It reads the body and writes
// the response itself.
type RawFunc[Q any] func(w http.ResponseWriter, r *http.Request, q Q)

// Placement specifies on which node a handler runs. The zero value is the node that receives the
// request.
type Placement struct {
	onLeader, read bool
	path           string
	body           any
}

// These placements run a handler on the leader.
var (
	// AsRead runs the handler on the receiving node if no leader responds.
	AsRead = Placement{onLeader: true, read: true}
	// AsChange fails if there is no leader.
	AsChange = Placement{onLeader: true}
)

// Posting returns p with another request for a follower to forward: a POST of body to path.
func (p Placement) Posting(path string, body any) Placement {
	p.path, p.body = path, body
	return p
}

// Read registers the handler of a GET. It runs on the leader if there is one, so that all nodes
// give the same response.
func Read[Q, R any](t *Router, e api.Endpoint[Q, R], h Func[Q, R]) {
	t.register(e.Declaration, AsRead, nil, untyped(h))
}

// Change registers a handler that runs only on the leader.
func Change[Q, R any](t *Router, e api.Endpoint[Q, R], h Func[Q, R]) {
	t.register(e.Declaration, AsChange, nil, untyped(h))
}

// Direct registers a handler that runs on the node that receives the request.
func Direct[Q, R any](t *Router, e api.Endpoint[Q, R], h Func[Q, R]) {
	t.register(e.Declaration, Placement{}, nil, untyped(h))
}

// Dispatch registers a handler that runs where place specifies. Each node that receives the request
// calls place, which may also refuse the request.
func Dispatch[Q, R any](t *Router, e api.Endpoint[Q, R], place Func[Q, Placement], h Func[Q, R]) {
	t.register(e.Declaration, AsRead, untyped(place), untyped(h))
}

// Raw registers a handler that streams or manages its connection. It runs on the node that receives
// the request.
func Raw[Q, R any](t *Router, e api.Endpoint[Q, R], h RawFunc[Q]) {
	t.handle(e.Declaration, RawHandler(e, func(w http.ResponseWriter, r *http.Request, q Q) {
		if err := t.checkFormat(e.Declaration); err != nil {
			WriteError(w, err)
			return
		}
		h(w, r, q)
	}))
}

// RawHandler returns the handler that Raw would register, for a node that has no Router.
func RawHandler[Q, R any](e api.Endpoint[Q, R], h RawFunc[Q]) http.Handler {
	return withParameters(e.Declaration, func(w http.ResponseWriter, r *http.Request, q reflect.Value) {
		h(w, r, *q.Addr().Interface().(*Q))
	})
}

// DirectHandler returns the handler that Direct would register, for a node that has no Router.
func DirectHandler[Q, R any](e api.Endpoint[Q, R], h Func[Q, R]) http.Handler {
	return new(Router).handler(e.Declaration, Placement{}, nil, untyped(h))
}

// call is a Func without its types.
type call func(ctx context.Context, q reflect.Value) (any, error)

func untyped[Q, R any](h Func[Q, R]) call {
	return func(ctx context.Context, q reflect.Value) (any, error) {
		return h(ctx, CallerOf(ctx).Principal, *q.Addr().Interface().(*Q))
	}
}

func (t *Router) handle(d *api.Declaration, h http.Handler) {
	t.Routes[d.Pattern()] = d
	t.mux.Handle(d.Pattern(), h)
}

// register serves the route d with h. The result of place, if that is not nil, replaces p.
func (t *Router) register(d *api.Declaration, p Placement, place, h call) {
	t.handle(d, t.handler(d, p, place, h))
	t.calls[d.Pattern()] = h
	if d.Topic {
		t.reads.Handle(d.Pattern(), localRead(func(r *http.Request) (any, error) {
			q, _, err := decodeParameters(d, r)
			if err != nil {
				return nil, err
			}
			return t.run(r.Context(), d, p, q, h)
		}))
	}
}

func (t *Router) handler(d *api.Declaration, fixed Placement, place, h call) http.Handler {
	return withParameters(d, func(w http.ResponseWriter, r *http.Request, q reflect.Value) {
		p := fixed
		if place != nil {
			var err error
			if p, err = applyPlacement(w, r, d, q, place); err != nil {
				WriteError(w, err)
				return
			}
		}
		var run http.Handler = Handler(func(r *http.Request) (any, error) {
			// Only the node that runs h decodes the body, because a leader of a later release may
			// know more fields.
			if place == nil {
				if err := decodeBody(d, limitedBody(w, r, d), q); err != nil {
					return nil, err
				}
			}
			return t.run(r.Context(), d, p, q, h)
		})
		if p.onLeader {
			run = t.OnLeader(p.read, run)
		}
		run.ServeHTTP(w, r)
	})
}

// applyPlacement decodes the body of r into q and calls place. It leaves r as the request to forward.
func applyPlacement(w http.ResponseWriter, r *http.Request, d *api.Declaration, q reflect.Value, place call) (Placement, error) {
	body, err := io.ReadAll(limitedBody(w, r, d))
	if err != nil {
		return Placement{}, api.Errorf(api.CodeUsage, "", "read the request: %v", err)
	}
	if err := decodeBody(d, bytes.NewReader(body), q); err != nil {
		return Placement{}, err
	}
	result, err := place(r.Context(), q)
	if err != nil {
		return Placement{}, err
	}
	p := result.(Placement)
	if p.path != "" {
		if body, err = json.Marshal(p.body); err != nil {
			return p, err
		}
		r.Method, r.URL.Path, r.URL.RawPath, r.URL.RawQuery = http.MethodPost, p.path, "", ""
	}
	r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return p, nil
}

func (t *Router) run(ctx context.Context, d *api.Declaration, p Placement, q reflect.Value, h call) (any, error) {
	if err := t.checkFormat(d); err != nil {
		return nil, err
	}
	v, err := h(ctx, q)
	switch {
	case err == nil:
		return v, nil
	case p.read && api.AsError(err).Code == api.CodeNotFound:
		return nil, t.Missing(ctx, err)
	}
	return nil, err
}

func (t *Router) checkFormat(d *api.Declaration) error {
	if d.Format == 0 {
		return nil
	}
	return t.RequireFormat(d.Format, d.Feature)
}
