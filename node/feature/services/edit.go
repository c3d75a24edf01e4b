package services

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// edited returns a configuration with an edit applied. It does not modify spec's maps or slices.
func edited(spec service.Spec, q *api.ServiceEdit) (service.Spec, error) {
	if len(q.Remove)+len(q.Add)+len(q.Params)+len(q.Timeouts)+len(q.Order) > 0 {
		list := resources(resource.Flat(&spec))
		before := list.addresses()
		if err := list.edit(q); err != nil {
			return spec, err
		}
		list.rebind(before, q.Params)
		spec.Resources = resource.Nested(list)
	}
	if q.Nodes != nil && q.Policy.Prefer != nil {
		return spec, fmt.Errorf("specify either the allowed nodes (--nodes) or the preferred nodes (--prefer), not both")
	}
	if nodes := cmp.Or(q.Nodes, q.Policy.Prefer); nodes != nil {
		spec.Domain = domainOf(*nodes, q.Nodes != nil, spec.Domain.Failback)
	}
	p := &q.Policy
	set(&spec.Domain.Failback, q.Failback)
	set((*string)(&spec.Recovery), p.Recovery)
	set(&spec.MaxRestarts, p.MaxRestarts)
	set(&spec.Window, p.RestartWindow)
	set(&spec.Interval, p.Interval)
	set(&spec.Exclusive, p.Exclusive)
	set(&spec.Priority, p.Priority)
	set(&spec.With, p.With)
	set(&spec.NoProbe, p.NoProbe)
	set(&spec.Apart, p.ApartFrom)
	if p.After != nil { // Depend stores the first service, and After stores the others
		spec.Depend, spec.After = "", nil
		if after := *p.After; len(after) > 0 {
			spec.Depend, spec.After = after[0], after[1:]
		}
	}
	if spec.Window != 0 && spec.MaxRestarts == 0 && p.RestartWindow != nil {
		return spec, fmt.Errorf("a restart window needs a restart limit (--max-restarts)")
	}
	return spec, nil
}

// set stores *value in *field unless value is nil.
func set[T any](field, value *T) {
	if value != nil {
		*field = *value
	}
}

// domainOf returns an ordered domain of the nodes. With no nodes, it allows all.
func domainOf(nodes []string, restricted, failback bool) service.Domain {
	if len(nodes) == 0 {
		return service.Domain{Failback: failback}
	}
	d := service.Domain{Nodes: map[string]int{}, Ordered: true, Restricted: restricted, Failback: failback}
	for i, n := range nodes {
		d.Nodes[n] = i + 1
	}
	return d
}

// policyOf returns the settings of a service that differ from the defaults.
func policyOf(s *service.Spec) api.ServicePolicy {
	p := api.ServicePolicy{Recovery: nonZero(string(s.Recovery)), MaxRestarts: nonZero(s.MaxRestarts),
		RestartWindow: nonZero(s.Window),
		Interval:      nonZero(s.Interval), Exclusive: nonZero(s.Exclusive), Priority: nonZero(s.Priority),
		With:  nonZero(s.With),
		After: nonEmpty((&service.Spec{Depend: s.Depend, After: s.After}).Requires()), ApartFrom: nonEmpty(s.Apart),
		NoProbe: nonZero(s.NoProbe)}
	if !s.Domain.Restricted {
		p.Prefer = nonEmpty(nodesOf(&s.Domain))
	}
	return p
}

// nodesOf returns the members of a domain, best first.
func nodesOf(d *service.Domain) []string {
	return slices.SortedFunc(maps.Keys(d.Nodes), func(a, b string) int {
		return cmp.Or(d.Nodes[a]-d.Nodes[b], cmp.Compare(a, b))
	})
}

func nonZero[T comparable](v T) *T {
	if v == *new(T) {
		return nil
	}
	return &v
}

func nonEmpty(v []string) *[]string {
	if len(v) == 0 {
		return nil
	}
	return &v
}

// resourceOf converts a resource of a request.
func resourceOf(x api.ServiceResource) service.Resource {
	return service.Resource{Type: x.Type, Name: fsm.PlainName(x.Name), Params: maps.Clone(byPath(x)),
		Timeouts: service.Timeouts(x.Timeouts),
		Secret:   slices.Clone(x.Secret)}
}

// resources lists the resources of one service in start order.
type resources []service.Resource

// find returns the index of a resource. The name may have the type in front, as lists show it.
func (list resources) find(name string) (int, error) {
	var names []string
	for i := range list {
		if r := &list[i]; r.Name == name || r.Type+":"+r.Name == name {
			return i, nil
		}
		names = append(names, list[i].Name)
	}
	return 0, fmt.Errorf("resource %.80q not found: the service has %s", name, strings.Join(names, ", "))
}

func (list *resources) edit(q *api.ServiceEdit) error {
	for _, name := range q.Remove {
		i, err := list.find(name)
		if err != nil {
			return err
		}
		*list = slices.Delete(*list, i, i+1)
	}
	for _, x := range q.Add {
		*list = resource.Insert(*list, resourceOf(x))
	}
	for _, p := range q.Params {
		if err := list.setParam(p); err != nil {
			return err
		}
	}
	list.dropOtherSpellings(q.Params)
	for _, t := range q.Timeouts {
		if err := list.setTimeout(t); err != nil {
			return err
		}
	}
	return list.reorder(q.Order)
}

func (list resources) setParam(p api.ServiceParam) error {
	i, err := list.find(p.Resource)
	if err != nil {
		return err
	}
	r := &list[i]
	if r.IsDatabase() { // the servers treat both spellings as one option
		p.Key = strings.ReplaceAll(p.Key, "_", "-")
	}
	if p.Value == nil {
		if _, has := r.Params[p.Key]; !has {
			return fmt.Errorf("resource %s has no parameter %.80q", r.Name, p.Key)
		}
		delete(r.Params, p.Key)
		return nil
	}
	if r.Params == nil {
		r.Params = map[string]string{}
	}
	r.Params[p.Key] = *p.Value
	if p.Secret {
		r.Secret = append(r.Secret, p.Key)
	}
	r.Params = byPath(api.ServiceResource{Params: r.Params})
	return nil
}

// dropOtherSpellings removes the other spellings of each option of a database that params have set. The server
// gets the options in alphabetical order, so another spelling could override the new one.
func (list resources) dropOtherSpellings(params []api.ServiceParam) {
	for _, p := range slices.Backward(params) {
		i, _ := list.find(p.Resource) // setParam has found it
		set := strings.ReplaceAll(p.Key, "_", "-")
		if _, has := list[i].Params[set]; has && list[i].IsDatabase() {
			maps.DeleteFunc(list[i].Params, func(key, _ string) bool { return key != set && resource.SameSetting(key, set) })
		}
	}
}

func (list resources) setTimeout(t api.ServiceTimeout) error {
	if t.Resource != "" {
		i, err := list.find(t.Resource)
		if err != nil {
			return err
		}
		list = list[i : i+1]
	}
	for i := range list {
		switch limits := &list[i].Timeouts; t.Action {
		case "start":
			limits.Start = t.Limit
		case "stop":
			limits.Stop = t.Limit
		case "check":
			limits.Check = t.Limit
		default:
			return fmt.Errorf("invalid action %.80q: must be start, stop or check", t.Action)
		}
	}
	return nil
}

func (list *resources) reorder(order []string) error {
	if len(order) == 0 {
		return nil
	}
	var sorted resources
	for _, name := range order {
		i, err := list.find(name)
		if err != nil {
			return fmt.Errorf("the order must name each resource once: %w", err)
		}
		sorted = append(sorted, (*list)[i])
		*list = slices.Delete(*list, i, i+1)
	}
	if len(*list) > 0 {
		return fmt.Errorf("the order must name each resource once, but %s is missing", (*list)[0].Name)
	}
	*list = sorted
	return nil
}

// addresses returns the addresses of the service in the form of a database's bind-address.
func (list resources) addresses() string {
	var out []string
	for i := range list {
		if r := &list[i]; r.Type == "ip" {
			address, _, _ := strings.Cut(r.Params["address"], "/")
			out = append(out, address)
		}
	}
	return strings.Join(out, ",")
}

// rebind makes a database that listened on the service's addresses listen on the new ones, unless
// the edit sets that option itself.
func (list resources) rebind(before string, params []api.ServiceParam) {
	const option = "bind-address"
	if slices.ContainsFunc(params, func(p api.ServiceParam) bool { return p.Key == option }) {
		return
	}
	for i := range list {
		if r := &list[i]; r.IsDatabase() && r.Params != nil && r.Params[option] == before {
			delete(r.Params, option)
			if now := list.addresses(); now != "" {
				r.Params[option] = now
			}
		}
	}
}
