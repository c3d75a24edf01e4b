// Package access authenticates users, hosts and tenants, manages their credentials, and keeps the
// audit log. Its records are in membership/fsm/access and, for hosts, in membership/fsm/storage.
// node/control applies its decisions to every request.
package access

import (
	"context"
	"sync"

	"golang.org/x/time/rate"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Paths between nodes.
const (
	pathFirstUse    = "/v1/cluster/credential-use"
	pathAuditAppend = "/v1/cluster/audit"
)

// Access is the feature in one member.
type Access struct {
	feature.Deps
	audit *AuditQueue

	// refreshes limits how often rejected credentials make this node ask the leader for news.
	refreshes *rate.Limiter

	mu       sync.Mutex
	reported map[string]env.Boot // when a first use was last reported, by key
	budgets  map[string]*budget  // by key
}

// New returns the feature. The queue outlives the member, which is reopened after a forced quorum.
func New(n feature.Deps, audit *AuditQueue) *Access {
	return &Access{Deps: n, audit: audit, refreshes: rate.NewLimiter(20, 100),
		reported: map[string]env.Boot{}, budgets: map[string]*budget{}}
}

// Feature returns what the feature adds to the control process.
func (a *Access) Feature() feature.Feature {
	return feature.Feature{Routes: a.routes, Problems: a.problems, Loops: []func(context.Context){a.replicateAudit}}
}

func (a *Access) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteGetSelf, a.self)
	a.userRoutes(mux)
	a.tenantRoutes(mux)
	a.hostRoutes(mux)
	a.credentialRoutes(mux)
	httpapi.Read(mux, api.RouteListAudit, a.auditList)
	httpapi.Change(mux, routeAuditAppend, a.auditAppend)
	httpapi.Change(mux, routeFirstUse, a.firstUse)
}

// apply replicates a command and returns its value.
func apply[T any](ctx context.Context, a *Access, c fsm.Command) (T, error) {
	return httpapi.Value[T](a.Apply(ctx, c))
}
