package httpapi

import (
	"context"
	"reflect"

	"github.com/blockhouse-san/blockhouse/api"
)

// Call runs the handler that is registered for e on this node, on behalf of the caller in ctx. It is for
// a handler that selects another route at run time. That handler must check the caller's right to e,
// and must run where the handler of e would run.
func Call[Q, R any](ctx context.Context, t *Router, e api.Endpoint[Q, R], q Q) (none R, _ error) {
	v, err := t.run(ctx, e.Declaration, Placement{}, reflect.ValueOf(&q).Elem(), t.calls[e.Pattern()])
	if err != nil {
		return none, err
	}
	return v.(R), nil
}
