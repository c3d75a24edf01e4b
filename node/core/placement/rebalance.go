package placement

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// layout is the planned placement of one volume, or of a group whose volumes have the same nodes. Each
// replica moves at most once, and never to a node that has a replica now, so the moves of a volume can be
// recognized in its record.
type layout struct {
	*storage.Volume // the first of volumes

	volumes []*storage.Volume
	size    int64    // of all volumes
	pin     string   // the node to which one of the volumes is pinned, or ""
	nodes   []string // nodes[i] takes the place of Config.ISR[i]
	primary string
	// moved holds the indexes of the moved replicas in the order of planning. In another order, a
	// replica could enter a failure domain before another replica has left that domain.
	moved []int
}

// needsRepair reports whether a replica of v is out of sync, or was lost with its node and could be
// rebuilt on another node. A move would then erase a good replica instead of restoring redundancy.
func (c *Cluster) needsRepair(v *storage.Volume) bool {
	return len(v.Config.Others) > 0 || v.Short > 0 && len(v.Config.ISR) < min(status.MaxReplicas, len(c.nodes))
}

// layouts returns the current placement of the volumes that a rebalance may move.
func (c *Cluster) layouts() (out []*layout) {
	for _, v := range c.volumes {
		volumes := c.paths.Together(v)
		if v != volumes[0] || slices.ContainsFunc(volumes, func(x *storage.Volume) bool { return !c.movesLike(x, v) }) {
			continue
		}
		l := &layout{Volume: v, volumes: volumes, nodes: slices.Clone(v.Config.ISR), primary: v.Config.Primary}
		for _, x := range volumes {
			l.size += x.Config.Size
			if x.Stay {
				l.pin = x.Config.Preferred
			}
		}
		out = append(out, l)
	}
	return out
}

// movesLike reports whether a rebalance may move v, and v is placed exactly like first.
func (c *Cluster) movesLike(v, first *storage.Volume) bool {
	misplaced := func(n string) bool { return c.byName[n] == nil || !c.byName[n].Online || !first.Config.InSync(n) }
	return !slices.ContainsFunc(v.Config.ISR, misplaced) && len(v.Config.ISR) == len(first.Config.ISR) &&
		v.Config.Primary == first.Config.Primary && !c.needsRepair(v) && c.immovable(v) == "" && !scratch.Is(v)
}

// acceptsGroup reports whether a node that accepts the first volume of a layout has room for all of them.
func (c *Cluster) acceptsGroup(s *StorageNode, l *layout) bool {
	before := c.reserved[s.Node]
	defer func() { c.reserved[s.Node] = before }()
	for i, v := range l.volumes[1:] {
		c.reserved[s.Node] += c.need(l.volumes[i])
		if !c.accepts(s, v) {
			return false
		}
	}
	return true
}

// plan adds the volumes of a layout to those that the rebalance changes.
func (c *Cluster) plan(l *layout) {
	for _, v := range l.volumes {
		c.planned[v] = true
	}
}

// bestMove returns the index of the replica to move and its new node, or nil if no move is
// worthwhile. A move is worthwhile if it separates failure domains, or if it keeps them as separate
// as they are and evens reports true. evens may be nil.
func (c *Cluster) bestMove(l *layout, evens func(from, to *StorageNode) bool) (index int, to *StorageNode) {
	bestGain := 0
	for i, node := range l.nodes {
		if node != l.Config.ISR[i] || node == l.pin {
			continue
		}
		from, kept := c.byName[node], c.domains(l.nodes, node)
		before := from.Domain.overlap(kept)
		if before == 0 && evens == nil {
			continue
		}
		s := c.target(l.Volume, kept, func(s *StorageNode) bool {
			after := s.Domain.overlap(kept)
			return !slices.Contains(l.nodes, s.Node) && (after < before || after == before && evens != nil && evens(from, s)) &&
				c.acceptsGroup(s, l)
		})
		if s == nil {
			continue
		}
		gain := before - s.Domain.overlap(kept)
		if to == nil || gain > bestGain || gain == bestGain && c.load(from, 0) > c.load(c.byName[l.nodes[index]], 0) {
			index, to, bestGain = i, s, gain
		}
	}
	return index, to
}

// SharingDomains returns the names of the volumes whose replicas a rebalance would move to more
// separate failure domains.
func (c *Cluster) SharingDomains() (names []string) {
	for _, l := range c.layouts() {
		if _, to := c.bestMove(l, nil); to != nil {
			for _, v := range l.volumes {
				names = append(names, v.Name)
			}
		}
	}
	return names
}

const (
	// maxPasses limits how often each stage of a rebalance plan visits all volumes.
	maxPasses = 6
	// maxPlanned is the number of changed volumes at which planning stops. A plan is stored in one
	// entry of the Raft log, and the leader evaluates it every second.
	maxPlanned = 1000
	// tolerance is the ratio between the loads of two nodes below which nothing is copied.
	tolerance = 1.05
)

// Rebalance plans the moves that separate failure domains and then even out the provisioned bytes
// and the primaries of the online nodes. Its cost is proportional to volumes times nodes.
func (c *Cluster) Rebalance() api.Relocation {
	layouts, before := c.layouts(), slices.Clone(c.nodes)
	c.planned = map[*storage.Volume]bool{}
	slices.SortStableFunc(layouts, func(a, b *layout) int { return cmp.Compare(b.size, a.size) })
	var bytes, weight float64
	for i := range c.nodes {
		if s := &c.nodes[i]; s.Online {
			bytes, weight = bytes+float64(s.Bytes), weight+c.weight(s)
		}
	}
	mean := bytes / max(weight, 1)

	// The size/8 keeps a replica from moving between two nodes whose disks differ only slightly.
	improves := func(from, to *StorageNode, size int64) bool {
		return c.load(to, size) < c.load(from, -size/8) && c.load(from, 0) > tolerance*c.load(to, 0)
	}
	// Moving first only from nodes above the mean to nodes below it avoids most needless copies.
	towardMean := func(from, to *StorageNode, size int64) bool {
		return c.load(from, -size/2) >= mean && c.load(to, size/2) <= mean && improves(from, to, size)
	}
	c.spreadReplicas(layouts, nil)
	c.spreadReplicas(layouts, towardMean)
	c.spreadReplicas(layouts, improves)
	c.spreadPrimaries(layouts)

	plan := api.Relocation{State: api.RelocationIdle, Excluded: len(c.volumes), Partial: len(c.planned) >= maxPlanned}
	var primaries []api.Move
	for _, l := range layouts {
		plan.Excluded -= len(l.volumes)
		for _, i := range l.moved {
			for _, v := range l.volumes {
				m := replicaMove(v, l.Config.ISR[i])
				m.To, m.Reason = l.nodes[i], c.paths.missingLogin(v, m.From, l.nodes[i])
				plan.Moves, plan.Size = append(plan.Moves, m), plan.Size+m.Size
			}
		}
		for _, v := range l.volumes {
			if from := v.Config.Primary; l.primary != from {
				primaries = append(primaries, api.Move{Volume: v.Name, UUID: v.Config.UUID, Kind: api.MovePrimary, From: from,
					To: l.primary, State: api.MovePending, Reason: c.paths.missingLogin(v, from, l.primary)})
			}
		}
	}
	plan.Moves = append(plan.Moves, primaries...)
	for i := range c.nodes {
		if s := &c.nodes[i]; s.Online {
			plan.Nodes = append(plan.Nodes, api.NodeShare{Node: s.Node, Share: int64(mean*c.weight(s) + 0.5),
				Bytes: before[i].Bytes, BytesAfter: s.Bytes, Primaries: before[i].Primaries, PrimariesAfter: s.Primaries})
		}
	}
	return plan
}

func (c *Cluster) spreadReplicas(layouts []*layout, evens func(from, to *StorageNode, size int64) bool) {
	for pass, moved := 0, true; moved && pass < maxPasses; pass++ {
		moved = false
		for _, l := range layouts {
			var evensVolume func(from, to *StorageNode) bool
			if evens != nil {
				evensVolume = func(from, to *StorageNode) bool { return evens(from, to, l.size) }
			}
			i, to := c.bestMove(l, evensVolume)
			if to == nil || len(c.planned) >= maxPlanned {
				continue
			}
			c.plan(l)
			for _, v := range l.volumes {
				c.reserve(v, l.nodes[i], to)
			}
			if l.primary == l.nodes[i] {
				c.setPrimary(l, to.Node)
			}
			l.nodes[i], l.moved, moved = to.Node, append(l.moved, i), true
		}
	}
}

func (c *Cluster) setPrimary(l *layout, node string) {
	c.byName[l.primary].Primaries -= len(l.volumes)
	c.byName[node].Primaries += len(l.volumes)
	l.primary = node
	c.plan(l)
}

// handovers holds, for each pair of a primary and another node, the volumes that could be handed
// over between the two. An entry is obsolete once the primary of its volume has changed.
type handovers map[[2]string][]*layout

func (h handovers) add(l *layout) {
	for _, n := range l.nodes {
		pair := [2]string{l.primary, n}
		if n != l.primary && l.pin == "" {
			h[pair] = append(h[pair], l)
		}
	}
}

// find returns a volume that can be handed over between two nodes, or nil.
func (h handovers) find(from, to string) *layout {
	pair := [2]string{from, to}
	for list := h[pair]; len(list) > 0; list = h[pair] {
		if l := list[len(list)-1]; l.primary == from {
			return l
		}
		h[pair] = list[:len(list)-1]
	}
	return nil
}

// spreadPrimaries evens out the primaries as far as the replicas allow. A busy node may share no
// volume with an idle node, so it searches for chains of handovers through other nodes.
func (c *Cluster) spreadPrimaries(layouts []*layout) {
	h := handovers{}
	for _, l := range layouts {
		if len(l.volumes) == 1 {
			h.add(l)
			continue
		}
		// A group moves as a whole. The single volumes then even out the rest.
		idlest := slices.MinFunc(l.nodes, func(a, b string) int { return cmp.Compare(c.byName[a].Primaries, c.byName[b].Primaries) })
		if l.pin == "" && c.byName[l.primary].Primaries-c.byName[idlest].Primaries > len(l.volumes) && len(c.planned) < maxPlanned {
			c.setPrimary(l, idlest)
		}
	}
	busiest := slices.Collect(maps.Values(c.byName))
	for moved := true; moved && len(c.planned) < maxPlanned; {
		slices.SortFunc(busiest, func(a, b *StorageNode) int {
			return cmp.Or(cmp.Compare(b.Primaries, a.Primaries), cmp.Compare(a.Node, b.Node))
		})
		moved = slices.ContainsFunc(busiest, func(s *StorageNode) bool { return c.shedPrimary(h, s) })
	}
}

// shedPrimary moves one primary from a node, along the shortest chain of handovers, to the node
// that serves the fewest volumes. It reports false unless that node serves at least two fewer.
func (c *Cluster) shedPrimary(h handovers, start *StorageNode) bool {
	via := map[string]*layout{start.Node: nil}
	idlest := start
	for queue := []string{start.Node}; len(queue) > 0; queue = queue[1:] {
		for i := range c.nodes {
			s := &c.nodes[i]
			if _, reached := via[s.Node]; reached {
				continue
			}
			c.examined++
			if l := h.find(queue[0], s.Node); l != nil {
				via[s.Node], queue = l, append(queue, s.Node)
				if s.Primaries < idlest.Primaries {
					idlest = s
				}
			}
		}
	}
	if idlest.Primaries > start.Primaries-2 {
		return false
	}
	for node := idlest.Node; node != start.Node; {
		l := via[node]
		from := l.primary
		c.setPrimary(l, node)
		h.add(l)
		node = from
	}
	return true
}

// Progress returns the moves of a rebalance plan with their current states. A move can start if it
// is pending and has no Reason. A move that the plan lists as finished stays finished, so that the
// rebalance does not undo later changes.
func (c *Cluster) Progress(plan []api.Move) []api.Move {
	out := make([]api.Move, len(plan))
	unfinished := map[string]api.MoveState{} // the state of an earlier move of each volume
	for i, m := range plan {
		m.State, m.Reason = api.MovePending, ""
		switch v := c.view.Storage.Volumes[m.UUID]; {
		case plan[i].State == api.MoveDone:
			m.State, m.Copied = api.MoveDone, m.Size
		case plan[i].State == api.MoveSkipped || v == nil || c.byName[m.To] == nil:
			m.State = api.MoveSkipped
		case m.Kind == api.MoveReplica:
			m = c.replicaProgress(v, m, unfinished[m.UUID] != "")
		default:
			m = c.primaryProgress(v, m, unfinished[m.UUID] != "")
		}
		if earlier := unfinished[m.UUID]; earlier != "" && m.State == api.MovePending {
			m.Reason = "another move of the volume comes first"
			if earlier == api.MoveBlocked {
				m.State = earlier
			}
		}
		if !Finished(m) {
			unfinished[m.UUID] = m.State
		}
		out[i] = m
	}
	return out
}

// Finished reports whether nothing remains to be done for a move.
func Finished(m api.Move) bool { return m.State == api.MoveDone || m.State == api.MoveSkipped }

// joinsDomains reports whether a move would leave the replicas of v in fewer separate failure
// domains. That happens if labels or replicas have changed since the plan was made.
func (c *Cluster) joinsDomains(v *storage.Volume, m api.Move) bool {
	from, kept := c.byName[m.From], c.domains(v.Config.Members(), m.From)
	return from != nil && c.byName[m.To].Domain.overlap(kept) > from.Domain.overlap(kept)
}

func (c *Cluster) replicaProgress(v *storage.Volume, m api.Move, afterAnother bool) api.Move {
	members := v.Config.Members()
	m.Volume = v.Name
	switch left, arrived := !slices.Contains(members, m.From), slices.Contains(members, m.To); {
	case v.Replacing[m.From] == m.To:
		return c.replacement(v, m.From)
	case left && arrived:
		m.State, m.Copied = api.MoveDone, m.Size
	case left || arrived || v.Replacing[m.From] != "" || v.Stay && v.Config.Preferred == m.From:
		m.State = api.MoveSkipped
	case c.queued(v):
		m.Reason = "another move of the volume comes first"
	case c.immovable(v) != "":
		return blocked(m, c.immovable(v))
	case c.needsRepair(v):
		return blocked(m, "the volume is degraded")
	case !afterAnother && c.joinsDomains(v, m):
		m.State = api.MoveSkipped
	case !c.accepts(c.byName[m.To], v):
		return blocked(m, m.To+" is down or drained, has a failed replica, or does not have enough free space")
	case c.paths.missingLogin(v, m.From, m.To) != "":
		return blocked(m, c.paths.missingLogin(v, m.From, m.To))
	default:
		c.reserve(v, m.From, c.byName[m.To])
	}
	return m
}

func (c *Cluster) primaryProgress(v *storage.Volume, m api.Move, replicasMove bool) api.Move {
	m.Volume = v.Name
	switch {
	case replicasMove:
	case v.Config.Primary == m.To:
		m.State = api.MoveDone
	case v.Stay || !slices.Contains(v.Config.Members(), m.To):
		m.State = api.MoveSkipped
	case !c.serving(v):
		return blocked(m, notServed)
	case !c.byName[m.To].Online || len(v.Config.Others) > 0:
		return blocked(m, m.To+" is down or drained, or the volume is degraded")
	case v.Config.Preferred == m.To:
		m.State = api.MoveRunning
	default:
		return c.checkHandover(v, m)
	}
	return m
}

// checkHandover returns the state of a handover that only hosts or the volume's group can hold up.
func (c *Cluster) checkHandover(v *storage.Volume, m api.Move) api.Move {
	to := c.paths.Consider(v, m.To)
	switch {
	case slices.ContainsFunc(c.paths.Together(v), func(x *storage.Volume) bool { return x.Stay }):
		m.State = api.MoveSkipped
	case len(to.Absent) > 0:
		return blocked(m, "volume "+to.Absent[0].Name+" must have an in-sync replica on "+m.To+" first")
	case len(to.Unreadable) > 0:
		return blocked(m, to.WhyUnreadable())
	case len(to.Stranded) > 0:
		return blocked(m, cmp.Or(c.paths.missingLogin(v, v.Config.Primary, m.To),
			strings.Join(to.Stranded, ", ")+" must have a path to "+m.To+" first"))
	}
	return m
}
