package services

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/service/plan"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// standbyQuery names the service about which one node asks another.
type standbyQuery struct {
	Service string `json:"service"`
}

// standbyReply is the result of a fresh check. Why is empty if the node is ready.
type standbyReply struct {
	Why string `json:"why,omitempty"`
}

var (
	routeSetups  = standbyRoute[map[string]resource.ServerSetup]("/v1/cluster/service-setups")
	routeStandby = standbyRoute[standbyReply]("/v1/cluster/service-standby")
)

func standbyRoute[R any](path string) api.Endpoint[standbyQuery, R] {
	r := httpapi.NodeRoute[standbyQuery, R]("POST", path, api.ForMembers)
	r.Format, r.Feature, r.Audit = clusterformat.StandbyComparison, "the comparison of standbys", api.AuditNever
	return r
}

// askNode sends a query to another node. It returns the zero value if the node does not respond, because a failover
// would not wait for that response either.
func askNode[R any](ctx context.Context, s *services, node string, route api.Endpoint[standbyQuery, R], name string) (reply R) {
	peers := s.Peers()
	i := slices.IndexFunc(peers, func(p localnode.Peer) bool { return p.Name == node })
	if i < 0 || s.Format() < clusterformat.StandbyComparison {
		return reply
	}
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	reply, _ = api.Call(ctx, s.Client(peers[i]), route, standbyQuery{name})
	return reply
}

func (s *services) setupsHere(_ context.Context, _ api.Principal, q standbyQuery) (map[string]resource.ServerSetup, error) {
	if x := s.state().Services[q.Service]; x != nil && x.Owner != nil && x.Owner.Node == s.Self().Node {
		return resource.RunningSetups(x.InUse()), nil
	}
	return map[string]resource.ServerSetup{}, nil
}

// runningSetups returns the setups of the running database servers of a service.
func (s *services) runningSetups(ctx context.Context, x *service.Service) map[string]resource.ServerSetup {
	if !runsSteadily(x) || len(x.DatabaseNames()) == 0 {
		return nil
	}
	return askNode(ctx, s, x.Owner.Node, routeSetups, x.Name)
}

func (s *services) standbyHere(ctx context.Context, _ api.Principal, q standbyQuery) (standbyReply, error) {
	if err := s.Current(ctx); err != nil {
		return standbyReply{}, err
	}
	if x := s.state().Services[q.Service]; x != nil && isStandby(x, s.Self().Node) {
		if err := s.checkStandby(ctx, x); err != nil {
			return standbyReply{service.Short(err.Error())}, nil
		}
	}
	return standbyReply{}, nil
}

// checkDestination makes a node check now whether it could start a service. It returns why not, or "".
func (s *services) checkDestination(ctx context.Context, name, node string) string {
	if node != s.Self().Node || s.Format() < clusterformat.StandbyComparison {
		return askNode(ctx, s, node, routeStandby, name).Why
	}
	reply, _ := s.standbyHere(ctx, api.Principal{}, standbyQuery{name}) // without a current state, the move fails anyway
	return reply.Why
}

// refuseUnready returns an error if a move would stop a working service for a node that is not ready.
func (s *services) refuseUnready(ctx context.Context, c plan.Cluster, name, node string) error {
	x := c.Services.Services[name]
	if x == nil || !runsSteadily(x) || !isStandby(x, node) || !c.Site.Up[node] {
		return nil
	}
	if why := s.checkDestination(ctx, name, node); why != "" {
		return api.Errorf(api.CodeRefused, "fix "+node+", or run "+advice.Run("service move %s %s --force", name, node),
			"service %s keeps running on %s, because %s is not ready for it: %s", name, x.Owner.Node, node, why)
	}
	return nil
}

// moveChecks has the fresh checks of the moves that the planner has chosen, such as those of a drain. The zero value
// is ready to use.
type moveChecks struct {
	mu     sync.Mutex
	byMove map[move]*moveCheck
}

type move struct{ service, to string }

type moveCheck struct {
	ended env.Boot // ended is 0 while the check runs.
	ready bool
}

// mayMove reports whether a step may be taken now. For a move of a working service, it starts a check of the
// destination and reports false until that has passed. A destination that fails reports that with its lease, so the
// planner then chooses another one.
func (s *services) mayMove(c plan.Cluster, step plan.Step) bool {
	x, key := c.Services.Services[step.Service], move{step.Service, step.To}
	if step.To == "" || step.To == x.To || !runsSteadily(x) || !isStandby(x, step.To) { // an operator's move was checked or forced
		return true
	}
	t := &s.moveChecks
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.byMove, func(_ move, check *moveCheck) bool {
		return check.ended != 0 && s.Clock.Now().Sub(check.ended) > unreadyInterval
	})
	if check := t.byMove[key]; check != nil {
		return check.ready
	}
	if t.byMove == nil {
		t.byMove = map[move]*moveCheck{}
	}
	check := &moveCheck{}
	t.byMove[key] = check
	s.Go(func() {
		ready := s.checkDestination(s.Context, key.service, key.to) == ""
		t.mu.Lock()
		defer t.mu.Unlock()
		check.ready, check.ended = ready, s.Clock.Now()
	})
	return false
}
