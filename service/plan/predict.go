package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// If returns the cluster as it would be after a comma-separated list of hypothetical events:
//
//   - "n1 down": the node has failed and is fenced as far as possible without an operator.
//   - "n1 standby": the node is put in standby.
//   - "n1 up": the node is back, or has left standby.
//   - "locked" or "unlocked": all services are locked or unlocked.
func If(c Cluster, what string) (Cluster, error) {
	out := c
	out.Services, out.Nodes, out.Site.Up = c.Services.Clone(), slices.Clone(c.Nodes), maps.Clone(c.Site.Up)
	for x := range strings.SplitSeq(what, ",") {
		if err := out.applyEvent(strings.Fields(x)); err != nil {
			return c, err
		}
	}
	return out, nil
}

func (c *Cluster) applyEvent(w []string) error {
	if len(w) == 1 && (w[0] == "locked" || w[0] == "unlocked") {
		c.Locked = w[0] == "locked"
		return nil
	}
	if len(w) != 2 || !slices.Contains([]string{"down", "standby", "up"}, w[1]) {
		return fmt.Errorf(`invalid event %q: must be "NODE down", "NODE standby", "NODE up", "locked" or "unlocked"`,
			strings.Join(w, " "))
	}
	i := slices.IndexFunc(c.Nodes, func(n Node) bool { return n.Name == w[0] })
	if _, member := c.Site.Up[w[0]]; member && w[1] != "standby" {
		c.Site.Up[w[0]] = w[1] == "up"
		if i < 0 {
			return nil // the node runs no services, but it may vote or hold replicas
		}
	}
	if i < 0 {
		return fmt.Errorf("node %q not found, or it does not have the host role", w[0])
	}

	n, st := &c.Nodes[i], c.Services
	was := *n
	if w[1] != "standby" {
		n.Member, n.Up, n.Down = w[1] == "up", w[1] == "up", ""
		n.Drained = false
		delete(st.Standby, n.Name)
	} else {
		if st.Standby == nil {
			st.Standby = map[string]bool{}
		}
		st.Standby[n.Name] = true
	}
	for _, s := range st.Services {
		switch o := s.Owner; {
		case o == nil || o.Node != n.Name:
		case !was.Up && n.Up, w[1] == "down" && c.takesOver(s, n):
			s.Last, s.Owner = n.Name, nil
		case w[1] == "down":
			o.Fenced = c.Site.TargetFencing
		}
	}
	if w[1] == "standby" || !was.Up && n.Up { // or it is back, in an incarnation that is not known yet
		st.Away(n.Name)
	}
	return nil
}

// takesOver reports whether the cluster releases a service of a lost node without an operator.
func (c *Cluster) takesOver(s *service.Service, lost *Node) bool {
	return lost.Power || c.Site.TargetFencing && s.Owner.Phase != service.Stuck && s.InUse().ForeignDisk() == ""
}

// Settled returns the state that results if all steps are executed and succeed, except for starts
// on unready nodes. It also returns the remaining plan, which explains why services are not running.
func Settled(c Cluster) (*service.State, Plan) {
	st := c.Services.Clone()
	c.Services, c.predicting = st, true
	if !c.Site.quorate() {
		p := Plan{Waits: map[string]Wait{}}
		for _, s := range st.Services {
			s.Owner = nil // every service is killed when its node's lease expires
			p.Waits[s.Name] = Wait{"the cluster would have no quorum", ForNode, "clusteradm quorum show"}
		}
		return st, p
	}
	for range 10 + 2*len(st.Services) { // a chain of dependents stops and starts one by one
		p := Next(c)
		if len(p.Steps) == 0 {
			break
		}
		for _, x := range p.Steps {
			s := st.Services[x.Service]
			switch {
			case x.Do == Start:
				st.Arrive(s, x.Node, c.incarnation)
				s.Owner = &service.Owner{Node: x.Node, Incarnation: c.incarnation(x.Node), Seq: s.Seq, Phase: service.Started}
			case s.Owner != nil: // it stops, or its node is fenced
				s.Last, s.Owner, s.To = s.Owner.Node, nil, cmp.Or(s.To, x.To)
			}
		}
	}
	return st, interrupted(c)
}

// interrupted returns the plan of a settled cluster. It removes the owner of every service that
// would not run although it has one, because its node is lost or its volume is down.
func interrupted(c Cluster) Plan {
	left, p := Next(c), newPicker(c)
	for _, s := range p.all {
		o := s.Owner
		if o == nil {
			continue
		}
		if w := p.waitsForVolume(s); w.Why != "" {
			left.Waits[s.Name], s.Owner = w, nil
		} else if !p.ownerIsUp(o) {
			if left.Waits[s.Name].For == ForFence && !c.takesOver(s, c.node(o.Node)) {
				left.Waits[s.Name] = Wait{"no fence device can power off " + o.Node +
					", so an operator must confirm that it is off", ForPerson, manualFenceCommand(o.Node)}
			}
			s.Owner = nil
		}
	}
	return left
}

// incarnation returns the incarnation of a node, or 0 if the node is not up.
func (c *Cluster) incarnation(name string) uint64 {
	if n := c.node(name); n.Up {
		return n.Incarnation
	}
	return 0
}

// node returns the named node, or an empty one if no such node runs services.
func (c *Cluster) node(name string) *Node {
	if i := slices.IndexFunc(c.Nodes, func(n Node) bool { return n.Name == name }); i >= 0 {
		return &c.Nodes[i]
	}
	return &Node{}
}

// Refuses returns why a node does not currently accept a service, or "" if it does.
func Refuses(c Cluster, s *service.Service, node string) string { return newPicker(c).refuses(s, node) }
