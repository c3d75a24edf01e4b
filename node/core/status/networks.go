package status

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// hasLease reports whether the admitted incarnation of a node renews its lease.
func (p *NodeInput) hasLease(node string) bool {
	r, l := p.Members.Members[node], p.Leases[node]
	return r != nil && r.Active() && l.Left > 0 && l.Incarnation == r.Incarnation
}

// failedLink returns what the node from reports about its link to another node on one network.
func (p *LeaseInput) failedLink(from, to string, alt bool) lease.FailedLink {
	for _, l := range p.Leases[from].FailedLinks {
		if l.Node == to && l.Alt == alt {
			return l
		}
	}
	return lease.FailedLink{}
}

// brokenPairs holds, for each node, the nodes to which its link on one network has failed.
type brokenPairs map[string][]string

// brokenPairsOf returns the pairs of running nodes whose two reports about a network satisfy failed.
func brokenPairsOf(p *NodeInput, alt bool, failed func(a, b lease.FailedLink) bool) brokenPairs {
	out := brokenPairs{}
	nodes := slices.DeleteFunc(slices.Sorted(maps.Keys(p.Leases)), func(n string) bool { return !p.hasLease(n) })
	for i, a := range nodes {
		for _, b := range nodes[:i] {
			if failed(p.failedLink(a, b, alt), p.failedLink(b, a, alt)) {
				out[a], out[b] = append(out[a], b), append(out[b], a)
			}
		}
	}
	return out
}

// remove removes the pairs of a node.
func (b brokenPairs) remove(node string) {
	for _, other := range b[node] {
		if b[other] = slices.DeleteFunc(b[other], func(n string) bool { return n == node }); len(b[other]) == 0 {
			delete(b, other)
		}
	}
	delete(b, node)
}

// lacksCarrier reports whether the node's own interface to a network is down.
func (p *LeaseInput) lacksCarrier(node string, alt bool) bool {
	return slices.ContainsFunc(p.Leases[node].FailedLinks, func(l lease.FailedLink) bool { return l.Alt == alt && l.NoCarrier })
}

// suspects returns those of the nodes that are most likely at fault: the nodes without a carrier, or
// else the nodes with the most failed links.
func (b brokenPairs) suspects(p *LeaseInput, alt bool, nodes []string) []string {
	score := func(n string) int {
		if p.lacksCarrier(n, alt) {
			return len(p.Leases) + len(b[n])
		}
		return len(b[n])
	}
	most := score(slices.MaxFunc(nodes, func(x, y string) int { return score(x) - score(y) }))
	return slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return score(n) < most })
}

// StrandsMembers reports whether node, as the leader, would be out of reach for the members without a second
// address: its first link is dead, and that of another running voter with two addresses is in a better state.
func StrandsMembers(p *LinkInput, node string) bool {
	all := p.Members.List()
	if !slices.ContainsFunc(all, func(r members.Record) bool { return r.Status != members.Left && r.Addresses.Alt == "" }) {
		return false
	}
	damage := func(n string) int {
		peers := slices.DeleteFunc(slices.Clone(all), func(r members.Record) bool {
			return r.Name == n || r.Addresses.Alt == "" || !p.hasLease(r.Name)
		})
		works := func(r members.Record) bool { l := p.failedLink(n, r.Name, false); return !l.Faulty || l.Dead == 0 }
		switch {
		case p.lacksCarrier(n, false):
			return 2
		case len(peers) > 0 && !slices.ContainsFunc(peers, works):
			return 1
		}
		return 0
	}
	own := damage(node)
	return own > 0 && slices.ContainsFunc(p.Voters, func(v string) bool {
		return p.hasLease(v) && p.Members.Members[v].Addresses.Alt != "" && damage(v) < own
	})
}

// deadNetworkAfter is how long a node's link may be dead before services leave it. It equals the time that a
// service waits for a carrier.
const deadNetworkAfter = 10 * time.Second

// DeadNetworks returns, by node, the subnet of a cluster network to which that node alone has a dead link. Links
// that have just recovered still count as failed, so the last port of a returning switch is not blamed.
//
// DeadNetworks reads the members and leases of p.
func DeadNetworks(p *NodeInput) map[string]netip.Prefix {
	out := map[string]netip.Prefix{}
	for _, alt := range []bool{false, true} {
		broken := brokenPairsOf(p, alt, func(a, b lease.FailedLink) bool { return a.Faulty || b.Faulty })
		if len(broken) == 0 {
			continue
		}
		suspects := broken.suspects(&p.LeaseInput, alt, slices.Sorted(maps.Keys(broken)))
		node := suspects[0]
		recent := func(peer string) bool { return p.failedLink(node, peer, alt).Dead < deadNetworkAfter }
		if len(suspects) == 1 && !slices.ContainsFunc(broken[node], recent) {
			out[node] = p.failedLink(node, broken[node][0], alt).Subnet
		}
	}
	return out
}

// networkProblems reports the failed links of both cluster networks, at the nodes that explain them.
func networkProblems(p View) (out problems) {
	for _, alt := range []bool{false, true} {
		broken := brokenPairsOf(&p.NodeInput, alt, func(a, b lease.FailedLink) bool { return a.Faulty || b.Faulty })
		for len(broken) > 0 {
			suspects := broken.suspects(&p.LeaseInput, alt, slices.Sorted(maps.Keys(broken)))
			out.add(api.ProblemNodeLinkFailed, suspects[0], linkProblem(&p, alt, suspects, broken[suspects[0]]))
			for _, n := range suspects {
				broken.remove(n)
			}
		}
	}
	return append(out, dlmLinkProblems(&p)...)
}

// linkProblem describes the failure of a network at the suspects. The first suspect cannot reach peers.
func linkProblem(p *View, alt bool, suspects, peers []string) api.Problem {
	network := "first"
	if alt {
		network = "second"
	}
	var places []string
	for _, n := range suspects {
		places = append(places, fmt.Sprintf("%s (%s)", n, p.Members.Members[n].Addresses.Host(alt)))
	}
	node := suspects[0]
	x := api.Problem{Severity: api.HealthDegraded,
		What:   fmt.Sprintf("the link of %s to the %s cluster network has failed", places[0], network),
		Cause:  fmt.Sprintf("full-size probes between %s and %s are lost or late", node, strings.Join(peers, ", ")),
		Action: "check the cable, the switch port and the MTU of " + node + "; nodes with two addresses use the other network"}
	if len(suspects) > 1 {
		x.What = fmt.Sprintf("the %s cluster network has failed at %s", network, strings.Join(places, ", "))
		x.Cause = "full-size probes on the links of these nodes are lost or late"
		x.Action = "check the switch, the cables and the MTU of that network; nodes with two addresses use the other network"
	}
	if p.lacksCarrier(node, alt) {
		x.Cause = "no interface of " + node + " has both this address and a carrier"
	}
	return x
}

// onFailedLink reports whether the failure of a link explains a failed probe of a port.
func (p *View) onFailedLink(from string, port lease.Port) bool {
	r := p.Members.Members[port.Node]
	return r != nil && slices.ContainsFunc([]bool{false, true}, func(alt bool) bool {
		return r.Addresses.Host(alt) == localnode.WithoutPort(port.Address) &&
			(p.failedLink(from, port.Node, alt).Faulty || p.failedLink(port.Node, from, alt).Faulty)
	})
}
