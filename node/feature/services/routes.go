package services

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/service/plan"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

func (s *services) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListServices, s.list)
	httpapi.Read(mux, api.RouteGetService, func(_ context.Context, _ api.Principal, req api.ByName) (api.Service, error) {
		return s.show(req.Name)
	})
	httpapi.Read(mux, api.RoutePlanServices, s.plan)
	httpapi.Change(mux, api.RouteAddService, s.add)
	httpapi.Change(mux, api.RouteCheckService, s.check)
	httpapi.Direct(mux, routeNeeds, s.listNeeds)
	httpapi.Direct(mux, routeProbe, s.probeHere)
	httpapi.Direct(mux, routeSetups, s.setupsHere)
	httpapi.Direct(mux, routeStandby, s.standbyHere)
	httpapi.Change(mux, api.RouteEditService, s.edit)
	httpapi.Change(mux, api.RouteChangeService, s.change)
	httpapi.Change(mux, api.RouteRemoveService, s.remove)
	httpapi.Direct(mux, api.RouteEvacuateServices, s.evacuateRoute)
	httpapi.Change(mux, api.RouteSnapshotService, s.snapshot)
	httpapi.Direct(mux, routeQuiesce, s.quiesceRoute)
	s.operatorRoutes(mux)
}

func (s *services) list(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.Service], error) {
	p := s.View(ctx)
	return httpapi.List("ServiceList", api.Status{Stale: p.Stale, Index: p.Index}, s.all()), nil
}

// summarize counts the services.
func (s *services) summarize(_ status.View, summary *api.Summary) {
	for _, x := range s.all() {
		summary.Services.Add(x.State)
	}
}

// all returns the services, sorted by name.
func (s *services) all() []api.Service {
	c := s.cluster()
	left, warnings := plan.Next(c), s.warnings(c)
	out := []api.Service{}
	for _, n := range slices.Sorted(maps.Keys(c.Services.Services)) {
		out = append(out, toAPI(c.Services.Services[n], left, c.Nodes, warnings[n]))
	}
	return out
}

func (s *services) show(name string) (api.Service, error) {
	c := s.cluster()
	x := c.Services.Services[name]
	if x == nil {
		return api.Service{}, api.Errorf(api.CodeNotFound, "clusteradm service list", "service %q not found", name)
	}
	return toAPI(x, plan.Next(c), c.Nodes, s.warnings(c)[name]), nil
}

// remove deletes a service. The state machine ignores an unknown name, but remove reports an error
// because the name is probably mistyped.
func (s *services) remove(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := req.Name
	if _, err := s.show(name); err != nil {
		return api.Done{}, err
	}
	res, err := s.Apply(ctx, service.Remove{Name: name})
	return httpapi.Done(res, err, "service "+name+" was removed")
}

// plan returns where services run now and where they would run, optionally after hypothetical
// events.
func (s *services) plan(ctx context.Context, _ api.Principal, req api.ServicePlanQuery) (api.List[api.ServicePlan], error) {
	p := s.View(ctx)
	c := s.cluster()
	c.Site.TargetFencing = s.targetFencing()
	excludeSuspects(&c, status.Nodes(p))
	then := c
	if req.If != "" {
		var err error
		if then, err = plan.If(c, req.If); err != nil {
			return api.List[api.ServicePlan]{}, api.Errorf(api.CodeUsage, "clusteradm node list", "%v", err)
		}
	}
	st, left := plan.Settled(then)
	out := []api.ServicePlan{}
	for _, n := range slices.Sorted(maps.Keys(st.Services)) {
		x := api.ServicePlan{Service: n, Why: left.Waits[n].Why}
		if o := c.Services.Services[n].Owner; o != nil {
			x.Now = o.Node
		}
		if o := st.Services[n].Owner; o != nil {
			x.Then = o.Node
		}
		out = append(out, x)
	}
	return httpapi.List("ServicePlanList", api.Status{Stale: p.Stale, Index: p.Index}, out), nil
}

// toAPI converts a service for the API.
func toAPI(x *service.Service, p plan.Plan, nodes []plan.Node, warnings []warning) api.Service {
	w := p.Waits[x.Name]
	out := api.Service{Name: x.Name, State: api.ServiceStopped, Last: x.Last, Why: w.Why, For: string(w.For), Next: w.Next,
		Frozen: x.Frozen, Failback: x.Domain.Failback, Run: x.Seq, Since: sinceOf(x), Policy: policyOf(&x.Spec),
		Databases: databasesOf(x), Reverted: revertedText(x)}
	if x.Disabled {
		out.State = api.ServiceDisabled
	}
	if o := x.Owner; o != nil {
		out.Node, out.State, out.Editing = o.Node, string(o.Phase), o.Previous != nil
		i := slices.IndexFunc(nodes, func(n plan.Node) bool { return n.Name == o.Node })
		switch {
		case o.Phase == service.Stuck:
		case i < 0 || !nodes[i].Member || nodes[i].Incarnation != o.Incarnation:
			out.State = api.ServiceLost
		case o.Stop != "":
			out.State = api.ServiceStopping
		}
	}
	for _, r := range resource.Ordered(new(secret.Masked(&x.Spec))) {
		out.Resources = append(out.Resources,
			api.ServiceResource{Type: r.Type, Name: r.Name, Params: r.Params, Secret: r.Secret,
				Timeouts: api.ServiceTimeouts(r.Timeouts)})
	}
	for i := range x.Failures {
		out.Failures = append(out.Failures, x.Failures[i].Text())
	}
	for _, w := range warnings {
		out.Warnings = append(out.Warnings, w.text)
	}
	out.Nodes = nodesOf(&x.Domain)
	return out
}

// sinceOf returns the time of a service's last change, as far as the cluster state records it.
func sinceOf(x *service.Service) (t time.Time) {
	if n := len(x.Failures); n > 0 {
		t = x.Failures[n-1].At
	}
	if x.Owner != nil {
		t = x.Owner.Since
	}
	return t
}

// refuseIneffective returns an error for a request that would have no effect now, or that would
// stop a service without starting it again.
func refuseIneffective(c plan.Cluster, name string, q api.ServiceChange) error {
	starts := q.To != "" || q.Restart || q.Disabled != nil && !*q.Disabled
	switch x := c.Services.Services[name]; {
	case x == nil || q.Frozen != nil:
	case x.Frozen:
		return api.Errorf(api.CodeRefused, advice.Run("service freeze --off %s", x.Name),
			"service %s is frozen, so the cluster does not start, stop or move it", x.Name)
	case c.Locked && starts:
		return api.Errorf(api.CodeRefused, "clusteradm service unlock",
			"cannot start service %s while services are locked", x.Name)
	case x.Disabled && q.To != "" && q.Disabled == nil:
		return api.Errorf(api.CodeRefused, advice.Run("service start %s", x.Name)+", then move it",
			"cannot move service %s: it is disabled", x.Name)
	case x.Owner == nil && q.To != "" && q.Disabled == nil:
		// If the node refuses the service, the move would stay pending. The state machine rejects
		// unknown node names.
		known := slices.ContainsFunc(c.Nodes, func(n plan.Node) bool { return n.Name == q.To })
		if why := plan.Refuses(c, x, q.To); known && why != "" {
			next := cmp.Or(plan.Next(c).Waits[name].Next, advice.Run("service show %s", name))
			if c.Services.Standby[q.To] {
				next = advice.Run("node standby --off %s", q.To)
			} else if slices.ContainsFunc(c.Nodes, func(n plan.Node) bool { return n.Name == q.To && n.Drained }) {
				next = advice.Run("node undrain %s", q.To)
			}
			return api.Errorf(api.CodeRefused, next, "service %s cannot move to %s: %s", name, q.To, why)
		}
	case x.Disabled && q.Restart && q.Disabled == nil:
		return api.Errorf(api.CodeRefused, advice.Run("service start %s", name), "cannot restart service %s: it is disabled",
			name)
	case x.Owner != nil && starts: // otherwise it would start unexpectedly when its node is reset
		if w := plan.Next(c).Waits[name]; w.For == plan.ForPerson || x.Owner.Phase == service.Stuck {
			return api.Errorf(api.CodeRefused, cmp.Or(w.Next, "clusteradm fence list"),
				"service %s cannot start, restart or move now: %s", x.Name, w.Why)
		}
	}
	return nil
}

func (s *services) change(ctx context.Context, _ api.Principal, req api.Named[api.ServiceChange]) (api.Service, error) {
	name := req.Name
	q := req.Body
	c := s.cluster()
	err := refuseIneffective(c, name, q)
	if err == nil && q.To != "" && !q.Force {
		err = s.refuseUnready(ctx, c, name, q.To)
	}
	if err != nil {
		return api.Service{}, err
	}
	w := service.Wish{Name: name, Disabled: q.Disabled, Frozen: q.Frozen}
	if q.To != "" {
		w.To = &q.To
	}
	res, err := s.Apply(ctx, w)
	x, err := httpapi.Value[service.Service](res, err)
	if err != nil {
		return api.Service{}, err
	}
	if q.Restart {
		if x.Owner == nil {
			return api.Service{}, api.Errorf(api.CodeRefused, advice.Run("service start %s", name),
				"cannot restart service %s: it is not running", name)
		}
		res, err := s.Apply(ctx,
			service.Stop{Name: name, Seq: x.Owner.Seq, Why: "an operator requested a restart", To: x.Owner.Node})
		if err == nil {
			err = res.Err
		}
		if err != nil {
			return api.Service{}, err
		}
	}
	return s.show(name)
}
