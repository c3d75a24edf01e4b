package status

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// LinkQualityFeature is the name under which a node reports a list of BadLink.
const LinkQualityFeature = "link-quality"

// LinkFault is a way in which a link fails although connections over it can be opened.
type LinkFault string

// The faults of a link.
const (
	LinkBlackHole LinkFault = "mtu"      // small packets pass, and full-size packets do not
	LinkSlow      LinkFault = "slow"     // the round trip takes too long
	LinkLossy     LinkFault = "lossy"    // many packets must be retransmitted
	LinkFlapping  LinkFault = "flapping" // the link repeatedly stops and returns
)

// BadLink is a node's report that its probes of another node's port keep showing a fault.
type BadLink struct {
	Port  lease.Port `json:"port"`
	Local string     `json:"local"` // the IP address from which the probes are sent
	Fault LinkFault  `json:"fault"`
	// Detail is the measurement, as a clause. It does not change while the fault lasts.
	Detail string `json:"detail"`
}

// linkEnd is the address of a node on one network.
type linkEnd struct{ node, ip string }

func (e linkEnd) String() string { return e.node + " (" + e.ip + ")" }

// probedLink is a BadLink with both of its ends.
type probedLink struct {
	BadLink
	from, to linkEnd
}

// other returns the end that is not e, and reports whether e is an end of the link.
func (l *probedLink) other(e linkEnd) (linkEnd, bool) {
	if l.from == e {
		return l.to, true
	}
	return l.from, l.to == e
}

// linkQualityProblems reports the links that drop large packets, or are slow or unreliable. A probe
// involves two links, so each problem blames the end that explains the most probes.
func linkQualityProblems(p View) (out problems) {
	byFault := map[LinkFault][]probedLink{}
	for _, from := range slices.Sorted(maps.Keys(p.Leases)) {
		reported, _ := lease.FeatureReport[[]BadLink](p.Leases[from], LinkQualityFeature)
		for _, l := range reported {
			ip, _, _ := net.SplitHostPort(l.Port.Address)
			reportedAsFailed := l.Fault != LinkBlackHole && p.onFailedLink(from, l.Port)
			if p.Leases[from].Left > 0 && p.Leases[l.Port.Node].Left > 0 && !reportedAsFailed {
				byFault[l.Fault] = append(byFault[l.Fault], probedLink{l, linkEnd{from, l.Local}, linkEnd{l.Port.Node, ip}})
			}
		}
	}
	for _, fault := range []LinkFault{LinkBlackHole, LinkFlapping, LinkLossy, LinkSlow} {
		for links := byFault[fault]; len(links) > 0; {
			end := mostAffected(links)
			code, x := badLinkProblem(end, links)
			out.add(code, end.node, x)
			links = slices.DeleteFunc(links, func(l probedLink) bool { return l.from == end || l.to == end })
		}
	}
	return out
}

// peersOf returns the other ends of the links of end, sorted and without duplicates.
func peersOf(end linkEnd, links []probedLink) (peers []string) {
	for i := range links {
		if peer, ok := links[i].other(end); ok {
			peers = append(peers, peer.String())
		}
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}

// mostAffected returns the end that has the fault with the most peers. In a tie it prefers an end that
// receives probes.
func mostAffected(links []probedLink) linkEnd {
	var ends []linkEnd
	for i := range links {
		ends = append(ends, links[i].to)
	}
	for i := range links {
		ends = append(ends, links[i].from)
	}
	return slices.MaxFunc(ends, func(a, b linkEnd) int { return cmp.Compare(len(peersOf(a, links)), len(peersOf(b, links))) })
}

// badLinkProblem describes the fault of those links that have end as one of their ends.
func badLinkProblem(end linkEnd, links []probedLink) (api.ProblemCode, api.Problem) {
	var first *probedLink
	var ports []string
	for i := range links {
		if _, ok := links[i].other(end); ok {
			first, ports = cmp.Or(first, &links[i]), append(ports, portNumber(links[i].Port.Address))
		}
	}
	slices.Sort(ports)
	peers := peersOf(end, links)
	code, x := api.ProblemNodeLinkDegraded, api.Problem{Severity: api.HealthDegraded,
		What: "the network link of " + end.String(),
		Cause: fmt.Sprintf("on port %s between %s and %s, %s", strings.Join(slices.Compact(ports), ", "), end.node,
			strings.Join(peers, " and "), first.Detail),
		Action: "check the cable, the switch port and the load of that link"}
	switch first.Fault {
	case LinkBlackHole:
		code, x.What = api.ProblemNodeLinkMTU, x.What+" drops full-size packets (MTU black hole)"
		x.Action = "set the same MTU on the interfaces of all nodes and on every switch port between them"
	case LinkSlow:
		x.What += " is slow"
		x.Action += `; if the nodes are that far apart, set profile = "wan" on every node`
	case LinkLossy:
		x.What += " loses packets"
	case LinkFlapping:
		x.What += " is flapping"
	}
	if len(peers) == 1 {
		x.Action += "; the fault may also be at " + peers[0]
	}
	return code, x
}

// NodesWithBadPortals returns the set of nodes whose configured portals all lose packets. The probes of one node count
// only if there is no third node, because the prober's own link may be the faulty one. A long round trip does not
// count, because the hosts may be closer to the portal than the other nodes are.
func (p *LeaseInput) NodesWithBadPortals() map[string]bool {
	probers, online := map[lease.Port]int{}, 0
	for _, l := range p.Leases {
		if l.Left <= 0 {
			continue
		}
		online++
		reported, _ := lease.FeatureReport[[]BadLink](l, LinkQualityFeature)
		for _, bad := range reported {
			if bad.Fault != LinkSlow {
				probers[bad.Port]++
			}
		}
	}
	out := map[string]bool{}
	for port := range probers {
		portals := p.Leases[port.Node].Addresses.ISCSI
		out[port.Node] = len(portals) > 0 && !slices.ContainsFunc(portals, func(at string) bool {
			return probers[lease.Port{Node: port.Node, What: "iscsi", Address: at}] < min(2, max(1, online-1))
		})
	}
	return out
}
