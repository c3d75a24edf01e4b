package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// If is the cluster after something has happened, or several things, separated by commas: "n1 down",
// when it is fenced and nothing of it runs; "n1 standby"; "n1 up", when it is back, or its standby
// over; "locked" and "unlocked" of all services.
func If(c Cluster, what string) (Cluster, error) {
	out := c
	out.Services, out.Nodes = c.Services.Clone(), slices.Clone(c.Nodes)
	for x := range strings.SplitSeq(what, ",") {
		if err := out.happens(strings.Fields(x)); err != nil {
			return c, err
		}
	}
	return out, nil
}

func (c *Cluster) happens(w []string) error {
	if len(w) == 1 && (w[0] == "locked" || w[0] == "unlocked") {
		c.Locked = w[0] == "locked"
		return nil
	}
	if len(w) != 2 || !slices.Contains([]string{"down", "standby", "up"}, w[1]) {
		return fmt.Errorf(`%q: write "NODE down", "NODE standby", "NODE up", "locked" or "unlocked"`, strings.Join(w, " "))
	}
	i := slices.IndexFunc(c.Nodes, func(n Node) bool { return n.Name == w[0] })
	if i < 0 {
		return fmt.Errorf("no node that runs services is called %s", w[0])
	}

	n, st := &c.Nodes[i], c.Services
	was := *n
	if w[1] != "standby" {
		n.Member, n.Up, n.Down = w[1] == "up", w[1] == "up", ""
		delete(st.Standby, n.Name)
	} else {
		if st.Standby == nil {
			st.Standby = map[string]bool{}
		}
		st.Standby[n.Name] = true
	}
	for _, s := range st.Services {
		if s.Owner != nil && s.Owner.Node == n.Name && (!n.Up && w[1] == "down" || !was.Up && n.Up) {
			s.Last, s.Owner = n.Name, nil
		}
	}
	if w[1] == "standby" || !was.Up && n.Up { // or it is back, in an incarnation that nobody knows yet
		st.Away(n.Name)
	}
	return nil
}

// Settled is the cluster when every step is done and has worked, and the plan that is left: why
// what does not run does not.
func Settled(c Cluster) (*service.State, Plan) {
	st := c.Services.Clone()
	c.Services = st
	for range 10 { // services that wait for others come later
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
	return st, Next(c)
}

// incarnation is that of a node that is up, else 0.
func (c *Cluster) incarnation(name string) uint64 {
	for _, n := range c.Nodes {
		if n.Name == name && n.Up {
			return n.Incarnation
		}
	}
	return 0
}

// Refuses says why a node does not take a service now; "": it does.
func Refuses(c Cluster, s *service.Service, node string) string { return newPicker(c).refuses(s, node) }
