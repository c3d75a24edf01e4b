package services

import (
	"context"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// evacuateRoute starts or ends the evacuation of this node. The client polls it.
func (s *services) evacuateRoute(_ context.Context, _ api.Principal, q api.ServiceEvacuation) (api.ServiceEvacuation, error) {
	s.evacuating.Store(q.On)
	out := api.ServiceEvacuation{APIVersion: api.Version, On: q.On}
	if q.On {
		out.Waiting, out.LimitNS = s.toEvacuate()
	}
	return out, nil
}

// evacuate makes the leader stop the services of this node, and waits until they have stopped. The
// node renews its lease and serves its volumes meanwhile.
func (s *services) evacuate(ctx context.Context) {
	s.evacuating.Store(true)
	waiting, limit := s.toEvacuate()
	if len(waiting) == 0 {
		return
	}
	s.Log.Info("stopping services before the shutdown", zap.String("services", strings.Join(waiting, ", ")))
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for len(waiting) > 0 {
		if s.Clock.Sleep(ctx, planInterval/2) != nil {
			s.Log.Warn("services did not stop within their timeouts", zap.String("services", strings.Join(waiting, ", ")))
			return
		}
		waiting, _ = s.toEvacuate()
	}
}

// toEvacuate returns the services of this node that are worth waiting for, and how long their stop
// may take. Without a lease they are killed anyway.
func (s *services) toEvacuate() (names []string, limit time.Duration) {
	if s.LeaseLeft() <= 0 {
		return nil, 0
	}
	self, limit := s.Self(), time.Minute
	for _, x := range s.state().Services {
		o := x.Owner
		if o == nil || o.Phase == service.Stuck {
			continue
		}
		mine := o.Node == self.Node && o.Incarnation == self.Incarnation
		if mine {
			names = append(names, x.Name)
		}
		if mine || len(x.Requires()) > 0 { // dependents stop first, wherever they run
			limit += resource.StopTime(x.InUse())
		}
	}
	slices.Sort(names)
	return names, limit
}

// state returns a copy of this node's view of the services.
func (s *services) state() (st *service.State) {
	s.Cluster().Read(func(v machines.View) { st = v.Services.State() })
	return st
}
