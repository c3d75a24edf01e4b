package placement

import (
	"net"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// When the node that holds a floating address loses its cable, the hosts behind the address lose their
// only session, which looks as if they had been switched off. So the nodes report their links.

// LinksFeature is the name under which nodes send a LinkReport.
const LinksFeature = "links"

// LinkReport describes a node's links for the floating addresses.
type LinkReport struct {
	// Down maps each address for which the node has no working link to the reason.
	Down map[string]string `json:"down,omitempty"`
	// Probes maps an address to whether its holder answers the node's ARP or neighbor probes. That reveals
	// a link that has carrier but forwards nothing. An address is missing if the node holds it, or has
	// never received an answer, because some networks isolate the nodes from each other.
	Probes map[string]bool `json:"probes,omitempty"`
	// ReachesHosts lists the addresses whose holder does not answer although one of their hosts does. The
	// node's own link then works.
	ReachesHosts []string `json:"reaches_hosts,omitempty"`
	// Services is like Probes for the addresses of services (clusterformat.ServiceProbes).
	Services map[string]ServiceProbe `json:"services,omitempty"`
}

// ServiceProbe is the result of probing the address of a service.
type ServiceProbe struct {
	// Seq is the ownership of the service to which the result applies.
	Seq      uint64 `json:"seq"`
	Answered bool   `json:"answered,omitempty"`
}

// addressHosts returns a host for each of the floating addresses.
func (p *Paths) addressHosts(addresses []string) (out []host) {
	reports := map[string]LinkReport{}
	for node, l := range p.view.Leases {
		if r := p.view.Members.Members[node]; l.Left > 0 && r != nil && r.Roles.Storage {
			reports[node], _ = lease.FeatureReport[LinkReport](l, LinksFeature)
		}
	}
	for _, ip := range addresses {
		h := host{name: "the floating address " + ip, address: true, uses: true}
		for node, r := range reports {
			if r.Down[ip] == "" {
				h.live = append(h.live, node)
			}
		}
		h.hasRemoteSession = slices.ContainsFunc(h.live, func(node string) bool { return p.holdsWithRemoteSession(node, ip) })
		silent := p.silentLinks(ip, h.live, reports, h.hasRemoteSession)
		for _, node := range h.live {
			if !slices.Contains(silent, node) && !p.portBlocked(node, reports) {
				h.using = append(h.using, node)
			}
		}
		out = append(out, h)
	}
	return out
}

// holdsWithRemoteSession reports whether node holds an address, and has a session on it from another address
// than its own.
func (p *Paths) holdsWithRemoteSession(node, ip string) bool {
	l := p.view.Leases[node]
	return HoldsAddress(l, ip) &&
		slices.ContainsFunc(l.Sessions, func(s api.Session) bool { return ipOf(s.Local) == ip && !p.isLocal(node, &s) })
}

// silentLinks returns those of the linked nodes whose link for an address seems to forward nothing. If
// probes fail, the holder of the address is to blame, unless another node or a host still reaches it.
// The probes of one node count only if that node reaches a host, because its own link may be the silent one. Two such
// nodes outweigh a session, which may come from a guest with its own address behind the holder's bridge.
// hasSession is set if the holder has a remote session.
func (p *Paths) silentLinks(ip string, linked []string, reports map[string]LinkReport, hasSession bool) []string {
	var holders, unanswered []string
	reached := false
	for _, node := range linked {
		answered, probed := reports[node].Probes[ip]
		switch {
		case HoldsAddress(p.view.Leases[node], ip):
			holders = append(holders, node)
		case answered:
			reached = true
		case probed:
			unanswered = append(unanswered, node)
		}
	}
	witnesses := slices.DeleteFunc(slices.Clone(unanswered), func(node string) bool { return !slices.Contains(reports[node].ReachesHosts, ip) })
	switch {
	case len(holders) == 0 || len(unanswered) == 0:
		return nil
	case reached || hasSession && len(witnesses) < 2:
		return unanswered
	case len(unanswered) == 1 && len(witnesses) == 0:
		return nil
	}
	return holders
}

// HoldsAddress reports whether a node has reported that it holds a floating address.
func HoldsAddress(l lease.Seen, ip string) bool {
	return slices.ContainsFunc(l.Workers["storage"].Portals, func(x api.Portal) bool {
		return x.From == "takeover" && x.Address == ip && x.State == "open"
	})
}

// ipOf returns the IP address of one end of a session, or "" if the endpoint is invalid.
func ipOf(endpoint string) string {
	at, err := netip.ParseAddrPort(endpoint)
	if err != nil {
		return ""
	}
	return at.Addr().Unmap().String()
}

// isLocal reports whether a session on a node comes from that node itself, and so proves nothing about its links.
func (p *Paths) isLocal(node string, s *api.Session) bool {
	from, r := ipOf(s.Address), p.view.Members.Members[node]
	if from == "" || r == nil || net.ParseIP(from).IsLoopback() { // several nodes and hosts may share one machine
		return false
	}
	own := append(r.LoginAddresses(), s.Local, r.Addresses.Raft)
	return from == r.Addresses.Alt || slices.ContainsFunc(own, func(endpoint string) bool { return ipOf(endpoint) == from })
}

// portBlocked reports whether a node has no session from another machine, and probes confirm that its portals are
// unreachable. A probe counts only if the link of the probing node is not in doubt itself.
func (p *Paths) portBlocked(node string, reports map[string]LinkReport) bool {
	if slices.ContainsFunc(p.view.Leases[node].Sessions, func(s api.Session) bool { return !p.isLocal(node, &s) }) {
		return false
	}
	return slices.ContainsFunc(p.failedProbers(node), func(prober string) bool {
		return len(reports[prober].Down) == 0 && len(p.failedProbers(prober)) == 0
	})
}

// failedProbers returns the nodes that reach none of the configured portals of a node.
func (p *Paths) failedProbers(node string) (out []string) {
	r := p.view.Members.Members[node]
	if r == nil || len(r.Addresses.ISCSI) == 0 {
		return nil
	}
	for prober, l := range p.view.Leases {
		failed := 0
		for _, u := range l.Unreached {
			if u.Node == node && u.What == "iscsi" && slices.Contains(r.Addresses.ISCSI, u.Address) {
				failed++
			}
		}
		if l.Left > 0 && failed == len(r.Addresses.ISCSI) {
			out = append(out, prober)
		}
	}
	return out
}
