package services

import (
	"context"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/stopping"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/service/plan"
)

// No wait in this file has a time limit of its own. The services worker limits each stop by its progress, and
// then reports the service as stopped or as stuck.

// workerPatience is how long a stop waits for a services worker that is not running.
const workerPatience = time.Minute

// evacuateRoute starts or ends the evacuation of this node. The client polls it.
func (s *services) evacuateRoute(ctx context.Context, _ api.Principal, q api.ServiceEvacuation) (api.ServiceEvacuation, error) {
	was, waiting := s.evacuating.Swap(q.On), s.toEvacuate()
	if !q.On || !was || len(waiting) == 0 { // the first and the last request
		s.BeginShutdown(q.On && systemd.Stopping(ctx))
	}
	out := api.ServiceEvacuation{APIVersion: api.Version, On: q.On}
	if q.On {
		out.Waiting, out.LimitNS = waiting, service.MaxTimeout
	}
	return out, nil
}

// evacuate makes the leader stop the services of this node, and waits until they have stopped. The
// node renews its lease and serves its volumes meanwhile.
func (s *services) evacuate(ctx context.Context) {
	s.evacuating.Store(true)
	if waiting := s.toEvacuate(); len(waiting) > 0 {
		s.Log.Info("stopping services before the shutdown", zap.String("services", strings.Join(waiting, ", ")))
	}
	for len(s.toEvacuate()) > 0 && s.Clock.Sleep(ctx, planInterval/2) == nil {
	}
}

// toEvacuate returns the services of this node that are worth waiting for. Without a lease or without the
// services worker, they are killed anyway.
func (s *services) toEvacuate() (names []string) {
	if r, _ := s.Workers.Report(ipc.Services); r.Connected {
		s.workerAbsent.Retain(nil)
	} else {
		s.workerAbsent.Fail(string(ipc.Services), "", s.Clock.Now())
	}
	if s.LeaseLeft() <= 0 || len(s.workerAbsent.List(s.Clock.Now(), workerPatience)) > 0 {
		return nil
	}
	self := s.Self()
	for _, x := range s.state().Services {
		if o := x.Owner; o != nil && o.Phase != service.Stuck && o.Node == self.Node && o.Incarnation == self.Incarnation {
			names = append(names, x.Name)
		}
	}
	slices.Sort(names)
	return names
}

// suspensions returns the value for plan.Cluster.Suspended.
func suspensions(v machines.View, c *plan.Cluster) map[string]plan.Suspension {
	st := stopping.In(v)
	if len(st.Nodes) == 0 {
		return nil
	}
	all, byName := v.Members.State(), map[string]*storage.Volume{}
	for id, x := range v.Storage.Shared().Volumes {
		if x.State != storage.Removing {
			byName[id], byName[x.Name] = x, x
		}
	}
	out := map[string]plan.Suspension{}
	for name, x := range c.Services.Services {
		var volumes []*storage.Volume
		for _, volume := range append(x.Volumes(), c.VolumesBelow[name]...) {
			if byName[volume] != nil {
				volumes = append(volumes, byName[volume])
			}
		}
		if loss := st.LossOf(all, volumes); loss.Why != "" {
			out[name] = plan.Suspension(loss)
		}
	}
	return out
}

// awaited returns the services that must stop before any stopping node leaves.
func (s *services) awaited() (waits []stopping.Wait) {
	c, leases := s.cluster(), s.Table.Leases()
	for _, x := range c.Services.List() {
		o := x.Owner
		if o == nil || !c.Suspended[x.Name].Stop || o.Phase == service.Stuck || !slices.ContainsFunc(c.Nodes, func(n plan.Node) bool {
			return n.Name == o.Node && n.Member && n.Incarnation == o.Incarnation
		}) {
			continue
		}
		waits = append(waits, stopping.Wait{What: "service " + x.Name + " is stopping on " + o.Node,
			Limited: leases[o.Node].Workers[string(ipc.Services)].State == "serving"})
	}
	return waits
}

// state returns a copy of this node's view of the services.
func (s *services) state() (st *service.State) {
	s.Cluster().Read(func(v machines.View) { st = v.Services.State() })
	return st
}
