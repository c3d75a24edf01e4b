package placement

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// affinity describes how well a node suits a new replica of one particular volume.
type affinity struct {
	group int // the replicas and primaries that the volume's group has on the node
	hosts int // the hosts of the volume that have a path to the node
}

// ForReplica returns a copy of nodes with which ChooseAnother prefers the nodes of the volume's group,
// and the nodes that its hosts reach.
func (p *Paths) ForReplica(v *storage.Volume, nodes []StorageNode) []StorageNode {
	nodes = slices.Clone(nodes)
	p.setAffinity(v, nodes)
	return nodes
}

func (p *Paths) setAffinity(v *storage.Volume, nodes []StorageNode) {
	g, hosts := p.groupOf[v.Config.UUID], p.hostsOf(v)
	for i := range nodes {
		s := &nodes[i]
		s.affinity = affinity{}
		if g != nil {
			s.affinity.group = g.replicas[s.Node]
		}
		for k := range hosts {
			if h := &hosts[k]; h.reaches(s.Node) || slices.Contains(h.known, s.Node) {
				s.affinity.hosts++
			}
		}
	}
}

// ForLUN returns a copy of nodes with which Choose prefers, for the volume of a new LUN, the nodes of the
// target's group, and the nodes to which the target's hosts are logged in.
func (p *Paths) ForLUN(iqn string, nodes []StorageNode) []StorageNode {
	of := map[string]affinity{}
	add := func(node string, group, hosts int) {
		of[node] = affinity{of[node].group + group, of[node].hosts + hosts}
	}
	for _, g := range p.view.Storage.Groups() {
		if !slices.Contains(g.Targets, iqn) {
			continue
		}
		if len(g.Volumes) == 0 { // the first volume decides where the group lives
			for _, h := range p.addressHosts(g.Addresses) {
				for _, node := range h.live {
					add(node, 1, 0)
				}
			}
		}
		for _, id := range g.Volumes { // also those that are being created
			c := &p.view.Storage.Volumes[id].Config
			for _, node := range append(c.Members(), c.Primary) {
				add(node, 1, 0)
			}
		}
	}
	for _, logins := range p.logins[iqn] {
		for i, l := range logins { // they are sorted by node
			if !l.floating && (i == 0 || logins[i-1].node != l.node) {
				add(l.node, 0, 1)
			}
		}
	}
	nodes = slices.Clone(nodes)
	for i := range nodes {
		nodes[i].affinity = of[nodes[i].Node]
	}
	return nodes
}
