package placement

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

const (
	// moveTimeout is how long a group may take to reach its preferred node.
	moveTimeout = 15 * time.Second
	// avoidFor is how long the leader then chooses other nodes. It matches the time after which a primary
	// retries a handover that has failed.
	avoidFor = time.Minute
)

// groupMove is what the leader remembers about a group. The goal of a move is in the records of the
// volumes, so a new leader completes the move of its predecessor.
type groupMove struct {
	to      string   // the preferred node
	since   env.Boot // when this leader first saw that preference
	avoided map[string]env.Boot
}

// planGroup returns the command that the group needs now, or nil. settled reports whether the group is
// on one node and is not moving.
func (t *Planner) planGroup(now env.Boot, g *group, m *groupMove, nodes []StorageNode) (c fsm.Command, settled bool) {
	if c = t.releasePin(now, g, nodes); c != nil {
		return c, false
	}
	free := slices.DeleteFunc(slices.Clone(g.volumes), func(v *storage.Volume) bool { return v.Stay })
	moving := slices.IndexFunc(free, hasPreference)
	if moving < 0 {
		m.to = ""
		if !g.split() {
			return nil, true
		}
	}
	t.Waits = true
	if now.Sub(t.began) < Settle && !t.paths.allReported(g) {
		return nil, false // a new leader would take a node that it has not heard from for a lost one
	}
	ranked := slices.DeleteFunc(t.paths.rank(g.volumes[0], nodes), func(c Candidate) bool { return now < m.avoided[c.Node] })
	if moving >= 0 {
		to := free[moving].Config.Preferred
		if m.to != to {
			m.to, m.since = to, now
		}
		if t.paths.viable(g, ranked, to) {
			return t.continueMove(now, free, m), false
		}
	}
	if g.split() {
		to := t.paths.reunite(g, ranked).node
		if i := slices.IndexFunc(free, t.paths.awayFrom(to)); to != "" && i >= 0 {
			if moving >= 0 && to == m.to && free[i].Config.Preferred == to {
				return t.continueMove(now, free, m), false
			}
			return t.handOver(free[i], to, "the volumes behind "+g.Addresses[0]+" have different primaries"), false
		}
	}
	if moving >= 0 { // the address refuses logins for as long as the group is moving
		return t.withdraw(free[moving]), false
	}
	return nil, false
}

// releasePin moves a pinned volume if its node has no link for the group's addresses, or cannot read a clone
// of the group. The move removes the pin (SAFETY §12.7), because the replicas would return the volume.
func (t *Planner) releasePin(now env.Boot, g *group, nodes []StorageNode) fsm.Command {
	// A new leader takes a source for unavailable until its node has reported.
	mayHaveLostClone := g.split() && now.Sub(t.began) >= Settle
	for _, v := range g.volumes {
		at := v.Config.Primary
		if !v.Stay || v.Config.Preferred != at {
			continue
		}
		var why string
		if g.unlinked(at) && len(t.cutOff[v.Config.UUID]) > 0 {
			why = at + " has no link for " + g.Addresses[0]
		} else if mayHaveLostClone {
			if here := t.paths.Consider(v, at); len(here.Unreadable) > 0 {
				why = here.WhyUnreadable()
			}
		}
		if why == "" {
			continue
		}
		helps := func(c *Candidate) bool { return !c.unlinked && (g.unlinked(at) || len(c.Unreadable) == 0) }
		if c := t.paths.destination(v, nodes, helps); c != nil {
			return t.handOver(v, c.Node, why+", so the pin is removed")
		}
	}
	return nil
}

// continueMove brings the volumes that have missed the request to the group's preferred node, and clears the
// preference when all are there.
func (t *Planner) continueMove(now env.Boot, free []*storage.Volume, m *groupMove) fsm.Command {
	away := t.paths.awayFrom(m.to)
	if !slices.ContainsFunc(free, away) {
		m.since = now
		if slices.ContainsFunc(free, func(v *storage.Volume) bool { return now.Sub(t.since[v.Config.UUID]) < preferenceTime }) {
			return nil
		}
		return t.withdraw(free[slices.IndexFunc(free, hasPreference)])
	}
	if now.Sub(m.since) >= moveTimeout {
		m.avoided[m.to] = now.Add(avoidFor)
		return nil
	}
	for _, v := range free {
		if away(v) && v.Config.Preferred != m.to {
			return storage.VolumePrefer{UUID: v.Config.UUID, Node: m.to}
		}
	}
	return nil
}

// awayFrom returns a function that reports whether a volume could be served on node, but is not.
func (p *Paths) awayFrom(node string) func(*storage.Volume) bool {
	return func(v *storage.Volume) bool { return v.Config.Primary != node && p.canServe(v, node) }
}

// viable reports whether a move of the group to node should continue. It should not if another node can
// serve more of the volumes, or if a pin holds the group elsewhere.
func (p *Paths) viable(g *group, ranked []Candidate, node string) bool {
	c := candidateOn(ranked, node)
	if c == nil {
		return false
	}
	if pinned, at, _ := p.anchor(g, ranked); pinned != nil {
		return at == node
	}
	return len(c.Absent) <= len(ranked[0].Absent)
}

// allReported reports whether every node with an in-sync replica of the group has a lease.
func (p *Paths) allReported(g *group) bool {
	silent := func(node string) bool { return p.view.Leases[node].Left <= 0 }
	return !slices.ContainsFunc(g.volumes, func(v *storage.Volume) bool { return slices.ContainsFunc(v.Config.ISR, silent) })
}

// planGroups returns the commands that the groups need now.
func (t *Planner) planGroups(now env.Boot, nodes []StorageNode) (out []fsm.Command) {
	moves := map[string]*groupMove{}
	for _, g := range t.paths.groups {
		m := t.moves[g.Addresses[0]]
		if m == nil {
			m = &groupMove{avoided: map[string]env.Boot{}}
		}
		moves[g.Addresses[0]] = m
		c, settled := t.planGroup(now, g, m, nodes)
		if settled {
			c = t.planPrimary(now, g.volumes, nodes)
		}
		if c != nil {
			out = append(out, c)
		}
	}
	t.moves = moves
	return out
}
