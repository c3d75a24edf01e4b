package placement

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// Candidate describes what it would mean to serve a volume, and the rest of its group, on one node.
type Candidate struct {
	Node string
	// Absent lists the volumes of the group that the node cannot serve.
	Absent []*storage.Volume
	// Unreadable lists the clones of the group whose reads could fail on the node, but not on their primary.
	// The node's replica still has to copy a source that is unavailable.
	Unreadable []*storage.Volume
	// Stranded lists the hosts that have a path to the current primary, but none to the node.
	Stranded []string
	// NoLink is set if Stranded includes a floating address, for which the node has no working link.
	NoLink bool
	// LastResort is set if the node is drained.
	LastResort bool

	unlinked      bool     // the node has no working link for any floating address of the group
	unfilled      int      // the number of clones that need an unavailable source on the node, whatever their primary needs
	regained      []string // the hosts that have lost the current primary, and reach the node
	guests        []string // those of Stranded that run on the current primary
	regainsRemote bool     // one of regained does not run on the node
	suspect       bool     // probes suggest that the hosts behind a floating address cannot reach the node, or its disk is failing
	slow          bool     // the node's disk is slow for a volume of the group, or its portals lose packets
	present       int      // grows with the volumes that the node serves already or is about to serve
	unknownTo     int      // the number of hosts that have never logged in to the node
	primaries     int
}

// compare returns a negative number if a is the better primary. This is the only order in which primaries
// are chosen. Availability comes first, then the cost of the move, and then the load.
func (a *Candidate) compare(b *Candidate) int {
	return cmp.Or(
		falseFirst(a.unlinked, b.unlinked),
		cmp.Compare(len(a.Absent), len(b.Absent)),
		cmp.Compare(len(a.Unreadable), len(b.Unreadable)),
		cmp.Compare(len(a.Stranded), len(b.Stranded)),
		cmp.Compare(a.unfilled, b.unfilled),
		falseFirst(a.suspect, b.suspect),
		falseFirst(a.LastResort, b.LastResort),
		cmp.Compare(len(b.regained), len(a.regained)),
		falseFirst(a.slow, b.slow),
		cmp.Compare(b.present, a.present),
		cmp.Compare(a.unknownTo, b.unknownTo),
		cmp.Compare(a.primaries, b.primaries),
		strings.Compare(a.Node, b.Node))
}

func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// harmless reports whether the leader may move a primary to the node although nothing forces it to.
func (a *Candidate) harmless() bool {
	return len(a.Absent) == 0 && len(a.Stranded) == 0 && !a.LastResort
}

// rescueStrands reports whether a move that follows hosts would lose one. A host on the primary itself must not
// keep the volume from the hosts that reach the node over the network.
func (a *Candidate) rescueStrands() bool {
	return len(a.Stranded) > len(a.guests) || len(a.Stranded) > 0 && !a.regainsRemote
}

// improves reports whether the node is fit for a move that only improves performance.
func (a *Candidate) improves() bool {
	return len(a.Stranded) == 0 && len(a.Unreadable) == 0 && !a.suspect && !a.slow
}

// canServe reports whether a node has what it needs to become the primary of a volume. The paths of
// hosts play no part in this (SAFETY §12.1).
func (p *Paths) canServe(v *storage.Volume, node string) bool {
	r := p.view.Leases[node].Report(v.Config.UUID)
	switch {
	case v.Reaches(): // a node needs the host role to take cluster locks
		m := p.view.Members.Members[node]
		return m != nil && m.Roles.Host && (r == nil || !r.Lost)
	case mutation.Off(mutation.PathsNeedInSync):
		return v.Shown(node)
	}
	return v.Config.InSync(node) &&
		(r == nil || r.State != "error" && r.State != "failed" && (r.Replica == nil || r.Replica.Role != core.Suspended))
}

// isUnreadableOn reports whether v is a clone whose replica on node needs a source that is unavailable, while
// its primary does not. Without leases it reports false.
func isUnreadableOn(p *status.ReplicaInput, v *storage.Volume, node string) bool {
	return v.IsFilling(node) && !v.IsFilling(v.Config.Primary) && p.Leases != nil && status.IsSourceOffline(p, v)
}

// Consider returns what it would mean to serve a volume and its group on a node, even on one that is down.
func (p *Paths) Consider(v *storage.Volume, node string) Candidate {
	c := Candidate{Node: node, primaries: p.assigned[node]}
	volumes := p.Together(v)
	if g := p.groupOf[v.Config.UUID]; g != nil {
		c.unlinked = g.unlinked(node)
		if g.assigned == node {
			c.present = 4 * len(volumes)
		}
	}
	for i, x := range volumes {
		if !p.canServe(x, node) {
			c.Absent = append(c.Absent, x)
			continue
		}
		if x.Config.Primary == node || x.Config.Preferred == node {
			c.present += 2
			if i == 0 { // in a tie, a new volume comes to the old one
				c.present++
			}
		}
		if x.IsFilling(node) && status.IsSourceOffline(&p.view.ReplicaInput, x) {
			c.unfilled++
		}
		if isUnreadableOn(&p.view.ReplicaInput, x, node) {
			c.Unreadable = append(c.Unreadable, x)
		}
		c.slow = c.slow || p.isSlow(x, node) || p.hasBadPortals(node)
		hosts := p.hostsOf(x)
		for k := range hosts {
			c.addHost(&hosts[k], x.Config.Primary)
		}
	}
	return c
}

func (a *Candidate) addHost(h *host, primary string) {
	add := func(names *[]string) {
		if !slices.Contains(*names, h.name) {
			*names = append(*names, h.name)
		}
	}
	switch {
	case h.floats:
		return
	case h.dependsOn(primary) && !h.reaches(a.Node) && !mutation.Off(mutation.MoveStrandsNoHost):
		add(&a.Stranded)
		a.NoLink = a.NoLink || h.address
		if h.runsOn == primary {
			add(&a.guests)
		}
	case h.uses && !h.forced && h.misses(primary) && slices.Contains(h.using, a.Node):
		add(&a.regained)
		a.regainsRemote = a.regainsRemote || h.runsOn != a.Node
	}
	if h.address {
		a.suspect = a.suspect || len(h.using) > 0 && !slices.Contains(h.using, a.Node)
	} else if !h.reaches(a.Node) && len(h.known) > 0 && !slices.Contains(h.known, a.Node) {
		a.unknownTo++
	}
}

// rank returns the running nodes that can serve at least one volume of the group of v, the best first.
func (p *Paths) rank(v *storage.Volume, nodes []StorageNode) (out []Candidate) {
	volumes := p.Together(v)
	for i := range nodes {
		s := &nodes[i]
		if !s.Online && !s.LastResort ||
			!slices.ContainsFunc(volumes, func(x *storage.Volume) bool { return p.canServe(x, s.Node) }) {
			continue
		}
		c := p.Consider(v, s.Node)
		c.LastResort, c.primaries, c.suspect = !s.Online, c.primaries+s.Primaries, c.suspect || s.DiskFails
		out = append(out, c)
	}
	slices.SortFunc(out, func(a, b Candidate) int { return a.compare(&b) })
	return out
}

// Destinations returns the nodes to which the primary of a volume can move, the best first.
func (p *Paths) Destinations(v *storage.Volume, nodes []StorageNode) []Candidate {
	return slices.DeleteFunc(p.rank(v, nodes), func(c Candidate) bool {
		return c.Node == v.Config.Primary || !p.canServe(v, c.Node)
	})
}

// destination returns the best harmless destination of a volume for which wanted returns true, or nil.
func (p *Paths) destination(v *storage.Volume, nodes []StorageNode, wanted func(*Candidate) bool) *Candidate {
	for _, c := range p.Destinations(v, nodes) {
		if c.harmless() && wanted(&c) {
			return &c
		}
	}
	return nil
}

// Assign accounts for a handover that the caller has requested. Later calls of Destinations see the load
// on the node, and send the other volumes of the group to the same node.
func (p *Paths) Assign(v *storage.Volume, node string) {
	p.assigned[node]++
	if g := p.groupOf[v.Config.UUID]; g != nil {
		g.assigned = node
	}
}

// LeftBehind returns a volume of the group that has the same primary as v and could not follow v to
// the node, or nil.
func (a *Candidate) LeftBehind(v *storage.Volume) *storage.Volume {
	for _, x := range a.Absent {
		if x.Config.UUID != v.Config.UUID && x.Config.Primary == v.Config.Primary {
			return x
		}
	}
	return nil
}

// WhyUnreadable explains Unreadable, which must not be empty.
func (a *Candidate) WhyUnreadable() string {
	return "the replica of clone " + a.Unreadable[0].Name + " on " + a.Node +
		" has not finished copying its source, which is not available"
}

// RefuseUnreadable returns an error if a handover of v to a node would make the data of a clone unavailable.
func (p *Paths) RefuseUnreadable(v *storage.Volume, to string) error {
	c := p.Consider(v, to)
	if len(c.Unreadable) == 0 || to == v.Config.Primary || !p.canServe(v, to) {
		return nil
	}
	return api.Errorf(api.CodeRefused, "clusteradm status",
		"cannot hand volume %s over to %s: %s; bring the source back first, or add --force and let reads of the clone fail",
		v.Name, to, c.WhyUnreadable())
}

// RefuseSplit returns an error if a handover of v to a node would split its group, or override the pin
// of another volume.
func (p *Paths) RefuseSplit(v *storage.Volume, to string) error {
	if to == v.Config.Primary || !p.canServe(v, to) { // the state machine has the more relevant error
		return nil
	}
	c := p.Consider(v, to)
	if x := c.LeftBehind(v); x != nil {
		action, command := replicaAdvice(x, to, p.groupOf[v.Config.UUID])
		return api.Errorf(api.CodeRefused, command,
			"cannot hand volume %s over to %s: volume %s is behind the same floating address, and has no in-sync replica there; "+
				"first %s", v.Name, to, x.Name, action)
	}
	for _, x := range p.Together(v) {
		if x.Stay && x.Config.UUID != v.Config.UUID && x.Config.Preferred != to {
			return api.Errorf(api.CodeRefused, advice.Run("volume handover %s --to %s", x.Name, x.Config.Primary),
				"cannot hand volume %s over to %s: volume %s is behind the same floating address, and is pinned to %s; "+
					"remove that pin first", v.Name, to, x.Name, x.Config.Preferred)
		}
	}
	return nil
}

// RefuseWinner returns an error if v or its group could not be served with only the replica of v on a node.
// The winner of a dispute is that only replica until the others have been rebuilt. With force, the hosts behind a
// floating address may have to wait for that.
func (p *Paths) RefuseWinner(v *storage.Volume, node string, force bool) error {
	next, why := "clusteradm status", ""
	linked := func(n string) bool { return !p.Consider(v, n).unlinked }
	switch c := p.Consider(v, node); {
	case v.IsFilling(node) && v.HasFilledReplica() && status.IsSourceOffline(&p.view.ReplicaInput, v):
		why = "it has not finished copying its source, which is not available; bring the source back, or choose a filled replica"
	case len(c.Unreadable) > 0:
		why = c.WhyUnreadable() + "; bring the source back, or remove that replica and add it again"
	case force:
		return nil
	case c.NoLink || c.suspect || c.unlinked && slices.ContainsFunc(v.Config.ISR, linked):
		next = recovery.Command(v.Name, node) + " --force"
		why = "that node has no working link for the floating address; connect it to the network of the address first, " +
			"or force the choice and let the hosts wait until the other replicas have been rebuilt"
	default:
		return p.RefuseSplit(v, node)
	}
	return api.Errorf(api.CodeRefused, next, "cannot choose the replica of volume %s on %s: %s", v.Name, node, why)
}

// ExpectsLogin reports whether every host that a handover of v to a node would cut off is likely to log in
// there soon, because it has done so before or does so automatically.
func (p *Paths) ExpectsLogin(v *storage.Volume, to string) bool {
	return len(p.hostsWhere(v, func(h *host) bool {
		return h.dependsOn(v.Config.Primary) && !h.reaches(to) && !h.attached && !slices.Contains(h.known, to)
	})) == 0
}

// RefuseStranding returns an error if a handover of v to a node would cut off a host (SAFETY §12.4).
func (p *Paths) RefuseStranding(v *storage.Volume, to string) error {
	c := p.Consider(v, to)
	if len(c.Stranded) == 0 || !p.canServe(v, to) {
		return nil
	}
	remedy := "give each host a path to " + to
	if c.NoLink {
		remedy = "connect " + to + " to the network of the floating address"
	}
	return api.Errorf(api.CodeRefused, advice.Run("volume handover %s --to %s --force", v.Name, to),
		"cannot hand volume %s over to %s: %s would have no path to it; %s first, or force the handover and let I/O fail",
		v.Name, to, strings.Join(c.Stranded, ", "), remedy)
}
