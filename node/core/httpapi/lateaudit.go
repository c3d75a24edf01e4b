package httpapi

import (
	"context"
	"sync/atomic"
)

type auditKey struct{}

// WithAuditRequest returns a context for a handler, and a function that reports whether the handler has
// called RequestAudit.
func WithAuditRequest(ctx context.Context) (context.Context, func() bool) {
	requested := new(atomic.Bool)
	return context.WithValue(ctx, auditKey{}, requested), requested.Load
}

// RequestAudit makes the audit log record the current request, although its route is not audited. It has
// no effect on a request that another node has forwarded.
func RequestAudit(ctx context.Context) {
	if requested, ok := ctx.Value(auditKey{}).(*atomic.Bool); ok {
		requested.Store(true)
	}
}
