package placement

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// group is a storage.Group with at least one ready volume.
type group struct {
	storage.Group
	volumes  []*storage.Volume // the ready volumes, the oldest first
	links    []host            // one for each address
	assigned string            // see Paths.Assign
	// replicas counts the replicas that stay on each node, including the planned ones.
	replicas map[string]int
}

func (p *Paths) findGroups() {
	p.groupOf = map[string]*group{}
	for _, record := range p.view.Storage.Groups() {
		g := &group{Group: record, replicas: map[string]int{}}
		for _, id := range g.Volumes {
			if v := p.view.Storage.Volumes[id]; v != nil && v.State == storage.Ready {
				g.volumes, p.groupOf[id] = append(g.volumes, v), g
				for _, node := range v.Config.Members() {
					if v.Replacing[node] == "" {
						g.replicas[node]++
					}
				}
			}
		}
		if len(g.volumes) > 0 {
			slices.SortStableFunc(g.volumes, func(a, b *storage.Volume) int { return cmp.Compare(a.Created, b.Created) })
			g.links = p.addressHosts(g.Addresses)
			p.groups = append(p.groups, g)
		}
	}
}

// Together returns the volumes that share their primary with v, including v. The caller must not modify
// the result.
func (p *Paths) Together(v *storage.Volume) []*storage.Volume {
	if g := p.groupOf[v.Config.UUID]; g != nil {
		return g.volumes
	}
	return []*storage.Volume{v}
}

// split reports whether the volumes of the group have different primaries.
func (g *group) split() bool {
	return slices.ContainsFunc(g.volumes, func(v *storage.Volume) bool { return v.Config.Primary != g.volumes[0].Config.Primary })
}

// unlinked reports whether a node has a working link for none of the group's addresses.
func (g *group) unlinked(node string) bool {
	return !slices.ContainsFunc(g.links, func(h host) bool { return h.reaches(node) })
}

// common returns the nodes on which all replicated volumes of the group are in sync.
func (g *group) common() []string {
	return commonNodes(g.volumes, func(v *storage.Volume) []string { return v.Config.ISR })
}

// commonNodes returns the nodes that nodesOf lists for each of the volumes. It skips the volumes on shared
// disks, because those are not tied to a node.
func commonNodes(volumes []*storage.Volume, nodesOf func(*storage.Volume) []string) (out []string) {
	first := true
	for _, v := range volumes {
		switch nodes := nodesOf(v); {
		case v.Reaches():
		case first:
			out, first = slices.Clone(nodes), false
		default:
			out = slices.DeleteFunc(out, func(n string) bool { return !slices.Contains(nodes, n) })
		}
	}
	return out
}

// awaitedByGroup returns a volume that must also get a replica on the new node before the replaced
// replica of v on old may go, or nil. Until then, old is the group's primary or its only standby.
func (p *Paths) awaitedByGroup(v *storage.Volume, old string) *storage.Volume {
	g := p.groupOf[v.Config.UUID]
	if g == nil {
		return nil
	}
	if common := g.common(); len(common) > 2 || !slices.Contains(common, old) {
		return nil
	}
	for _, x := range g.volumes {
		if !x.Reaches() && !x.Config.InSync(v.Replacing[old]) {
			return x
		}
	}
	return nil
}

// anchor returns a pinned volume of the group and the node on which that volume is or will be served. The
// leader moves a pinned volume only in releasePin, so the others must come to it. If two volumes are pinned to
// different nodes, anchor describes that conflict instead.
func (p *Paths) anchor(g *group, ranked []Candidate) (pinned *storage.Volume, node, conflict string) {
	for _, v := range g.volumes {
		if !v.Stay {
			continue
		}
		for _, at := range []string{v.Config.Preferred, v.Config.Primary} {
			if c := candidateOn(ranked, at); c == nil || c.LastResort || !p.canServe(v, at) ||
				at != v.Config.Primary && (len(c.Unreadable) > 0 || p.view.Storage.PinWaits(v)) {
				continue
			}
			if pinned != nil && at != node {
				return nil, "", fmt.Sprintf("volume %s is pinned to %s, and volume %s to %s",
					pinned.Name, pinned.Config.Preferred, v.Name, v.Config.Preferred)
			}
			pinned, node = v, at
			break
		}
	}
	return pinned, node, ""
}

func candidateOn(ranked []Candidate, node string) *Candidate {
	if i := slices.IndexFunc(ranked, func(c Candidate) bool { return c.Node == node }); i >= 0 {
		return &ranked[i]
	}
	return nil
}

// reunion is the plan for a split group.
type reunion struct {
	node string // the node on which to gather the volumes, or "" if they must stay where they are
	// conflict explains why the group cannot be reunited completely, and action and command say how to
	// resolve that. They are empty if nothing prevents the reunion.
	conflict, action, command string
}

// reunite plans to bring the volumes of a group to one of the ranked nodes.
func (p *Paths) reunite(g *group, ranked []Candidate) reunion {
	pinned, node, conflict := p.anchor(g, ranked)
	if conflict != "" {
		v := g.volumes[slices.IndexFunc(g.volumes, func(v *storage.Volume) bool { return v.Stay })]
		return unpin(v, "", conflict)
	}
	if len(ranked) == 0 {
		return reunion{conflict: "no node that can serve them is online", action: "bring the nodes back online",
			command: "clusteradm node list"}
	}
	c := &ranked[0]
	if pinned != nil {
		c = candidateOn(ranked, node)
	}
	switch {
	case pinned != nil && len(c.Stranded) > 0:
		return unpin(pinned, "", fmt.Sprintf("volume %s is pinned, and %s has no path to %s", pinned.Name, c.Stranded[0], c.Node))
	case c.NoLink:
		return reunion{conflict: c.Node + " has no working link for the floating address",
			action: "connect " + c.Node + " to the network of the address", command: "clusteradm portal list"}
	case len(c.Stranded) > 0:
		return reunion{conflict: fmt.Sprintf("%s has no path to %s", c.Stranded[0], c.Node),
			action:  "let that host use the floating address, or give it a path to " + c.Node,
			command: "clusteradm session list"}
	case len(c.Unreadable) > 0: // the clone would fail back at its first read, and each move pauses the whole group
		return reunion{conflict: c.WhyUnreadable(), action: "bring the source back online, or remove that replica and add it again",
			command: advice.Run("volume status %s", c.Unreadable[0].Name)}
	case len(c.Absent) == 0:
		return reunion{node: c.Node}
	}
	v := c.Absent[0]
	conflict = fmt.Sprintf("volume %s has no in-sync replica on %s", v.Name, c.Node)
	if pinned != nil {
		return unpin(pinned, c.Node, "volume "+pinned.Name+" is pinned, and "+conflict)
	}
	action, command := replicaAdvice(v, c.Node, g)
	return reunion{c.Node, conflict, action, command}
}

func unpin(v *storage.Volume, node, conflict string) reunion {
	return reunion{node, conflict, "remove the pin of volume " + v.Name,
		advice.Run("volume handover %s --to %s", v.Name, v.Config.Primary)}
}

// replicaAdvice returns how a volume of a group gets an in-sync replica on a node.
func replicaAdvice(v *storage.Volume, node string, g *group) (action, command string) {
	members := v.Config.Members()
	switch {
	case v.Shown(node):
		return "wait until " + node + " can serve volume " + v.Name, advice.Run("volume status %s", v.Name)
	case v.Store != "":
		return "export volume " + v.Name + " through another target, because its backing store cannot move",
			advice.Run("volume show %s", v.Name)
	case len(members) < 2:
		return "add a replica of volume " + v.Name + " on " + node, advice.Run("volume replica add %s %s", v.Name, node)
	}
	old := slices.MinFunc(members, func(a, b string) int { return cmp.Compare(g.replicas[a], g.replicas[b]) })
	return "move a replica of volume " + v.Name + " to " + node,
		advice.Run("volume replica replace %s %s %s", v.Name, old, node)
}
