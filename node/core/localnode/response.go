package localnode

import (
	"context"
	"net/http/httptrace"
	"sync/atomic"
)

// TraceResponse returns a context for a request to a peer, and a function that reports whether the
// peer has responded. An error code alone does not show that, because a failed connection and an
// error from the peer can have the same code.
func TraceResponse(ctx context.Context) (traced context.Context, responded func() bool) {
	var got atomic.Bool
	trace := &httptrace.ClientTrace{GotFirstResponseByte: func() { got.Store(true) }}
	return httptrace.WithClientTrace(ctx, trace), got.Load
}
