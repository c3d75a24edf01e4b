package clustercheck

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

const (
	// Another network is faster if its best link carries fasterFactor times as much, or if its ports are more than
	// twice as fast.
	fasterFactor = 3
	// ampleLinkRate is the rate, in bytes per second, above which a measurement mostly shows the speed of the processors.
	ampleLinkRate = 300e6
)

func (l Link) touches(node string) bool { return l.From == node || l.To == node }

// address returns the node's IP address on a network, or "".
func (n *Node) address(network api.CheckNetwork) string { return n.Setup.Addresses[string(network)] }

// port returns the node's interface on a network, or the zero value.
func (n *Node) port(network api.CheckNetwork) api.NodeInterface {
	for _, i := range n.Setup.Interfaces {
		if p, err := netip.ParsePrefix(i.Address); err == nil && p.Addr().String() == n.address(network) {
			return i
		}
	}
	return api.NodeInterface{}
}

// linksOn returns the links of a network between the nodes that have responded throughout.
func (m *Measurements) linksOn(network api.CheckNetwork) []Link {
	return slices.DeleteFunc(slices.Clone(m.Links), func(l Link) bool {
		return l.Network != network || !m.node(l.From).replicates() || !m.node(l.To).replicates()
	})
}

// bestRate returns the rate of the fastest link of a network, which a single bad port does not lower.
func (m *Measurements) bestRate(network api.CheckNetwork) (rate int64) {
	for _, l := range m.linksOn(network) {
		rate = max(rate, l.BytesPerSecond)
	}
	return rate
}

// isSlow reports whether a link works but is slow. Nodes that are far apart have links of any speed, and so may a
// whole network that is only the fallback.
func (m *Measurements) isSlow(l Link) bool {
	if l.BytesPerSecond == 0 || m.node(l.From).Setup.Distant {
		return false
	}
	return l.BytesPerSecond < modestLinkRate && l.BytesPerSecond*slowFactor < m.bestRate(l.Network) ||
		l.BytesPerSecond < leastLinkRate && l.Network == api.CheckReplicationNetwork
}

func (j *judge) judgeLinks() {
	wrongNetwork := j.judgeChoiceOfNetwork()
	for _, network := range Networks {
		links := j.judgeMTUs(network, j.linksOn(network))
		links = j.blame(links, LinkMTU, func(l Link) bool { return l.DropsLargePackets },
			"set the same MTU on the interfaces of all nodes and on every switch port between them",
			func(Link) string { return "drops full-size packets, although small ones pass" })
		links = j.blame(links, LinkFailed, func(l Link) bool { return l.Error != "" },
			"check the cable and the switch port, and that no firewall blocks the replication port",
			func(l Link) string { return "does not work: " + l.Error })
		if wrongNetwork && network == api.CheckReplicationNetwork && j.bestRate(network) < leastLinkRate {
			continue
		}
		j.blame(links, LinkSlow, j.isSlow, "check the negotiated speed with ethtool, and the cable, the switch port and the load of that link",
			func(l Link) string {
				text := fmt.Sprintf("is slow: it carries %s from %s to %s", Rate(l.BytesPerSecond), l.From, l.To)
				if best := j.bestRate(network); best > slowFactor*l.BytesPerSecond {
					text += ", and the fastest link " + Rate(best)
				}
				return text
			})
	}
}

// judgeMTUs reports the interfaces whose MTU is not the most common one of a network, and returns the links of the
// other nodes.
func (j *judge) judgeMTUs(network api.CheckNetwork, links []Link) []Link {
	nodes, count, common := endsOf(links), map[int]int{}, 0
	for _, name := range nodes {
		if mtu := j.node(name).port(network).MTU; mtu > 0 {
			count[mtu]++
			if cmp.Or(cmp.Compare(count[mtu], count[common]), cmp.Compare(mtu, common)) > 0 {
				common = mtu
			}
		}
	}
	for _, name := range nodes {
		if p := j.node(name).port(network); p.MTU > 0 && p.MTU != common {
			j.add(LinkMTU, []string{name}, "set the same MTU on the interfaces of all nodes and on every switch port between them",
				"the interface %s of %s has an MTU of %d, but other nodes on the %s network have %d", p.Name, name, p.MTU, network, common)
			links = slices.DeleteFunc(links, func(l Link) bool { return l.touches(name) })
		}
	}
	return links
}

// endsOf returns the nodes of links in alphabetical order.
func endsOf(links []Link) (nodes []string) {
	for _, l := range links {
		nodes = append(nodes, l.From, l.To)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// blame attributes the faulty links of one network to the whole network, to a node's port, or else to a pair of nodes.
// It returns the links that its findings do not explain.
func (j *judge) blame(links []Link, code Code, faulty func(Link) bool, remedy string, describe func(Link) string) []Link {
	for {
		bad := slices.DeleteFunc(slices.Clone(links), func(l Link) bool { return !faulty(l) })
		if len(bad) == 0 {
			return links
		}
		if len(bad) == len(links) && len(endsOf(links)) > 2 {
			j.add(code, endsOf(links), remedy, "the whole %s network %s", bad[0].Network, describe(bad[0]))
			return nil
		}
		of := func(node string) []Link {
			return slices.DeleteFunc(slices.Clone(bad), func(l Link) bool { return !l.touches(node) })
		}
		node := slices.MaxFunc(endsOf(bad), func(a, b string) int { return cmp.Compare(len(endsOf(of(a))), len(endsOf(of(b)))) })
		first, ends := of(node)[0], endsOf(of(node))
		if len(ends) > 2 {
			j.add(code, []string{node}, remedy, "the link of %s (%s) on the %s network %s", node, j.node(node).address(first.Network),
				first.Network, describe(first))
			links = slices.DeleteFunc(links, func(l Link) bool { return l.touches(node) })
		} else {
			j.add(code, ends, remedy, "the link between %s and %s on the %s network %s", ends[0], ends[1], first.Network, describe(first))
			links = slices.DeleteFunc(links, func(l Link) bool { return l.touches(ends[0]) && l.touches(ends[1]) })
		}
	}
}

// judgeChoiceOfNetwork reports whether the storage nodes share a faster network than the one that replication uses.
func (j *judge) judgeChoiceOfNetwork() bool {
	const remedy = "set listen.replica in clusterd.toml of each storage node to its address on that network; then, on one node at a time, " +
		"run systemctl restart clusterd and clusteradm upgrade restart-workers NODE"
	used := j.linksOn(api.CheckReplicationNetwork)
	nodes, rate := endsOf(used), j.bestRate(api.CheckReplicationNetwork)
	if rate == 0 {
		return false
	}
	for _, other := range Networks[1:] {
		if best := j.bestRate(other); rate < ampleLinkRate && best > fasterFactor*rate && len(endsOf(j.linksOn(other))) == len(nodes) {
			j.add(SlowerNetwork, nodes, remedy, "replication uses a network that carries %s, but the %s network carries %s",
				Rate(rate), other, Rate(best))
			return true
		}
	}
	own := 0 // the speed of the fastest port in use
	for _, name := range nodes {
		own = max(own, j.node(name).port(api.CheckReplicationNetwork).Speed)
	}
	for _, i := range j.node(nodes[0]).Setup.Interfaces {
		subnet, _ := netip.ParsePrefix(i.Address)
		if speed := j.sharedSpeed(nodes, subnet.Masked()); own > 0 && speed > 2*own {
			j.add(SlowerNetwork, nodes, remedy, "replication uses ports of %d Mbit/s, but every storage node has a port of %d Mbit/s in %s",
				own, speed, subnet.Masked())
			return true
		}
	}
	return false
}

// sharedSpeed returns the speed of the slowest port that the nodes have in a subnet. It returns 0 unless each node has
// an address of its own there, because equal addresses belong to separate networks.
func (m *Measurements) sharedSpeed(nodes []string, subnet netip.Prefix) int {
	var speeds []int
	seen := map[string]bool{}
	for _, name := range nodes {
		all := m.node(name).Setup.Interfaces
		i := slices.IndexFunc(all, func(i api.NodeInterface) bool {
			p, err := netip.ParsePrefix(i.Address)
			return err == nil && p.Masked() == subnet && !seen[i.Address]
		})
		if i < 0 {
			return 0
		}
		speeds, seen[all[i].Address] = append(speeds, all[i].Speed), true
	}
	return slices.Min(speeds)
}
