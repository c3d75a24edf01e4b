package placement

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// When the node that holds a floating address loses its cable, the hosts behind the address lose their
// only session, which looks as if they had been switched off. So the nodes report their links.

// LinksFeature is the name under which nodes send a LinkReport.
const LinksFeature = "links"

// LinkReport maps each floating address for which a node has no working link to the reason. Nodes send
// it from cluster format 4.
type LinkReport map[string]string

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
		for node, down := range reports {
			if down[ip] != "" {
				continue
			}
			h.live = append(h.live, node)
			if !p.portBlocked(node, reports) {
				h.using = append(h.using, node)
			}
		}
		out = append(out, h)
	}
	return out
}

// portBlocked reports whether a node has no session, and probes confirm that its portals are
// unreachable. A probe counts only if the link of the probing node is not in doubt itself.
func (p *Paths) portBlocked(node string, reports map[string]LinkReport) bool {
	if len(p.view.Leases[node].Sessions) > 0 {
		return false
	}
	return slices.ContainsFunc(p.failedProbers(node), func(prober string) bool {
		return len(reports[prober]) == 0 && len(p.failedProbers(prober)) == 0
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
