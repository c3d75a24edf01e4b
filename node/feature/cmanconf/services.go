package cmanconf

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/rgmanager"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// services compares rgmanager's services with those of the cluster.
func (c *confImport) services() {
	list, notes := rgmanager.Read(c.conf, c.lenient)
	for _, n := range notes {
		c.note(n.Line, n.Weight, n.What, "%s", n.Text)
	}
	// The services that the file does not replace keep their addresses and volumes.
	var owners resource.Owners
	kept := maps.Clone(c.have)
	for i := range list {
		delete(kept, list[i].Spec.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(kept)) {
		_ = owners.Add(&kept[name].Spec) // conflicts between stored services are only warnings
	}
	var taken []clusterconf.Note
	for _, x := range list {
		if c.service(x, owners.Add(&x.Spec)) {
			taken = append(taken, x.Taken())
		}
	}
	if c.out.Refused {
		return // nothing is imported
	}
	for _, n := range taken {
		c.note(n.Line, n.Weight, n.What, "%s", n.Text)
	}
}

// service compares one service. It reports whether the service is imported without being started.
// conflict is not nil if another service has one of its addresses or volumes.
func (c *confImport) service(x rgmanager.Service, conflict error) bool {
	spec, what := x.Spec, "service "+x.Spec.Name
	spec.Resources = resource.Nested(spec.Resources)
	if spec.Domain.Nodes != nil {
		nodes := map[string]int{}
		for n, p := range spec.Domain.Nodes {
			if r, ok := c.memberOf(n); ok {
				n = r.Name
			}
			nodes[n] = p
		}
		spec.Domain.Nodes = nodes
	}

	have := c.have[spec.Name]
	set := service.Define{Request: uuid.NewString(), Disabled: true}
	var old *service.Spec
	if have != nil {
		set.Version, old = have.Version, &have.Spec
	}
	spec, err := secret.Inherit(&spec, old)
	if err != nil {
		c.note(x.Line, clusterconf.Refused, what, "%v, or export the file with clusteradm config export --secrets", err)
		return false
	}
	set.Spec, set.RecordsDatabases = spec, len(spec.DatabaseNames()) > 0
	unchanged := have != nil && sameService(&spec, &have.Spec, c.nodes)
	err = cmp.Or(set.ValidateOpen(), resource.CheckSecrets(&spec))
	if err == nil && !unchanged {
		err = cmp.Or(resource.CheckNew(&spec), conflict)
	}
	if err != nil {
		c.note(x.Line, clusterconf.Refused, what, "%s", strings.TrimPrefix(err.Error(), what+": "))
		return false
	}
	ch := api.ClusterConfChange{Kind: "service", Name: spec.Name, Action: api.ActionAdd, Becomes: serviceText(&spec)}
	if have != nil {
		ch.Action, ch.Was = api.ActionChange, serviceText(&have.Spec)
		if unchanged {
			ch.Action = api.ActionNone
		}
	}
	if ch.Action == api.ActionChange && have.Owner != nil {
		c.note(x.Line, clusterconf.Refused, what,
			"is running on %s and has a different definition in the file: run %s first",
			have.Owner.Node, advice.Run("service stop %s", spec.Name))
		return false
	}
	c.out.Changes = append(c.out.Changes, ch)
	if ch.Action == api.ActionNone {
		return have.Disabled
	}
	c.setServices = append(c.setServices, set)
	return true
}

// sameService reports whether two configurations start the same resources in the same order, with
// the same placement on the given nodes.
func sameService(a, b *service.Spec, nodes []members.Record) bool {
	p, q := normalized(a, nodes), normalized(b, nodes)
	p.Sealed, q.Sealed = nil, nil // the secrets are compared in cleartext
	x, err1 := json.Marshal(p)
	y, err2 := json.Marshal(q)
	return err1 == nil && err2 == nil && string(x) == string(y)
}

// normalized returns a service in the normalized form of a cluster.conf. That form does not
// preserve how the resources were nested, and omits nodes that have left the cluster.
func normalized(s *service.Spec, nodes []members.Record) service.Spec {
	out := *s
	out.Resources = resource.Flat(s)
	if out.Recovery == service.Restart {
		out.Recovery = ""
	}
	in := map[string]int{}
	for _, n := range nodes {
		if p, ok := s.Domain.Nodes[n.Name]; ok && n.Status != members.Left {
			in[n.Name] = p
		}
	}
	if len(in) > 0 { // an empty domain would allow every node
		out.Domain.Nodes = in
	}
	return out
}

// serviceText returns a one-line description of a service.
func serviceText(s *service.Spec) string {
	text := resource.Text(s)
	if len(s.Domain.Nodes) > 0 {
		text += fmt.Sprintf("; on %s", domainText(&s.Domain))
	}
	return text
}

// domainText returns the nodes of a domain as "n1, n2", best first, and notes whether other nodes
// may run the service.
func domainText(d *service.Domain) string {
	better := func(a, b string) int { // a node without a priority sorts last
		return cmp.Or(cmp.Compare(uint(d.Nodes[a]-1), uint(d.Nodes[b]-1)), cmp.Compare(a, b))
	}
	text := strings.Join(slices.SortedFunc(maps.Keys(d.Nodes), better), ", ")
	if !d.Restricted {
		text += ", or on other nodes when these are down"
	}
	return text
}
