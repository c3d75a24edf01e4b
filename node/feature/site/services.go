package site

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// servicesInOrder returns the lost services, each after those that it requires.
func (p *planner) servicesInOrder() (out []*service.Service) {
	seen := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		if s := p.lost.services.Services[name]; s != nil && !seen[name] {
			seen[name] = true
			for _, required := range s.Requires() {
				visit(required)
			}
			out = append(out, s)
		}
	}
	for _, s := range p.lost.services.List() {
		visit(s.Name)
	}
	return out
}

func (p *planner) addServices() {
	for _, s := range p.servicesInOrder() {
		x := newItem(kindService, s.Name)
		for _, volume := range s.Volumes() {
			x.Needs = append(x.Needs, p.volumeKey(volume))
		}
		for _, required := range s.Requires() {
			x.Needs = append(x.Needs, keyOf(kindService, required))
		}
		x.Digest = digestOf(s.Spec, p.sharesOf(s.Name))
		if other := p.here.services.Services[s.Name]; other != nil {
			p.checkExisting(&x, other.Request)
		}
		spec, err := secret.Open(&s.Spec, p.key)
		if err != nil {
			unreadable(&x, err)
		}
		x.note("added as disabled")
		spec.Sealed, spec.Resources, spec.Domain = nil, p.withVolumeNames(spec.Resources), p.newDomain(&x, s.Domain)
		p.add(x, action{Service: &serviceAction{Spec: spec, Databases: s.Databases}})
	}
}

// withVolumeNames returns resources that refer to volumes by name, because a restored volume has a new UUID.
func (p *planner) withVolumeNames(resources []service.Resource) []service.Resource {
	resources = slices.Clone(resources)
	for i := range resources {
		r := &resources[i]
		if v := p.lost.storage.Volumes[r.Params["volume"]]; v != nil {
			r.Params = maps.Clone(r.Params)
			r.Params["volume"] = v.Name
		}
		r.Children = p.withVolumeNames(r.Children)
	}
	return resources
}

// newDomain returns a failover domain with the new nodes. Without any of its nodes, a service may run on all.
func (p *planner) newDomain(x *item, d service.Domain) service.Domain {
	old := d.Nodes
	nodes := p.newNodes(x, slices.Sorted(maps.Keys(old)), true)
	if len(nodes) == 0 {
		return service.Domain{Failback: d.Failback && len(old) == 0}
	}
	d.Nodes = map[string]int{}
	for name, priority := range sorted(old) {
		if slices.Contains(nodes, p.nodes[name]) {
			d.Nodes[p.nodes[name]] = priority
		}
	}
	return d
}

// serviceAction adds a stopped service. Its secrets are open.
type serviceAction struct {
	Spec      service.Spec                `json:"spec"`
	Databases map[string]service.Database `json:"databases,omitempty"`
}

func (a *serviceAction) perform(ctx context.Context, r *run, x *item) error {
	return r.services.AddRecovered(ctx, r.requestID(x), a.Spec, a.Databases)
}

func (p *planner) addServiceStarts() {
	for _, s := range p.servicesInOrder() {
		switch {
		case s.Frozen && !s.Disabled:
			p.leaveOut("service-start", s.Name, "the service was frozen", advice.Run("service start %s", s.Name))
		case !s.Disabled:
			p.add(newOutwardItem("service-start", s.Name, keyOf(kindService, s.Name)), action{Start: &startAction{}})
		}
	}
}

// startAction enables a service.
type startAction struct{}

func (*startAction) perform(ctx context.Context, r *run, x *item) error {
	_, err := call(ctx, r, api.RouteChangeService, api.Named[api.ServiceChange]{Name: x.Name, Body: api.ServiceChange{Disabled: new(false)}})
	return err
}
