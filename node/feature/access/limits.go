package access

import (
	"time"

	"golang.org/x/time/rate"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// Limits of one credential at one node. Administrators and root have none of them.
const (
	maxConcurrent = 64 // requests in progress, including event streams
	changeRate    = 20 // changes per second
	changeBurst   = 1000
	// Only this many denied requests reach the audit log. The metrics count all of them.
	deniedEvery = time.Second
	deniedBurst = 200
)

// Limits of a request's document, in bytes.
const (
	maxHostBody   = 4 << 10
	maxTenantBody = 64 << 10
)

// budget is what one credential may still use. Only valid credentials have one.
type budget struct {
	running int
	changes *rate.Limiter
	denials *rate.Limiter
}

// budgetOf returns the budget of a principal. The caller holds a.mu.
func (a *Access) budgetOf(p api.Principal) *budget {
	// A tenant can replace the keys of its hosts at will, so tokens have budgets by name.
	id := p.String()
	if p.Kind == api.KindUser {
		id += p.Key
	}
	b := a.budgets[id]
	if b == nil {
		a.dropIdleBudgets()
		b = &budget{changes: rate.NewLimiter(changeRate, changeBurst),
			denials: rate.NewLimiter(rate.Every(deniedEvery), deniedBurst)}
		a.budgets[id] = b
	}
	return b
}

// dropIdleBudgets forgets budgets that equal new ones, once there are many.
func (a *Access) dropIdleBudgets() {
	if len(a.budgets)%1024 != 1023 {
		return
	}
	for id, b := range a.budgets {
		if b.running == 0 && b.changes.Tokens() >= changeBurst && b.denials.Tokens() >= deniedBurst {
			delete(a.budgets, id)
		}
	}
}

// admit charges a request to the principal's budget. The caller calls release when the request
// ends.
func (a *Access) admit(p api.Principal, change bool) (release func(), err error) {
	if p.Role == api.RoleAdmin {
		return func() {}, nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	b := a.budgetOf(p)
	switch {
	case b.running >= maxConcurrent:
		return nil, api.Errorf(api.CodeConflict, "repeat the request later",
			"%v already has %d requests in progress at this node", p, maxConcurrent).WithReason(api.ReasonRateLimit)
	case change && !b.changes.Allow():
		return nil, api.Errorf(api.CodeConflict, "repeat the request later",
			"%v has exceeded the limit of %d changes per second", p, changeRate).WithReason(api.ReasonRateLimit)
	}
	b.running++
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		b.running--
	}, nil
}

func (a *Access) mayAuditDenial(p api.Principal) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.budgetOf(p).denials.Allow()
}

func bodyLimit(p api.Principal, route *api.Declaration) int64 {
	switch p.Kind {
	case api.KindHost:
		return maxHostBody
	case api.KindTenant:
		return maxTenantBody
	}
	return httpapi.UserBodyLimit(route)
}
