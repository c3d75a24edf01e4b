package placement

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// Cluster plans the moves of existing replicas from one view of the leader. Planning a move
// reserves its space on the new node, so the plans of one Cluster never overfill a node together.
type Cluster struct {
	ranking
	view    *status.RelocationInput
	gate    erasure.Gate
	nodes   []StorageNode // all storage nodes, including those that are down
	byName  map[string]*StorageNode
	volumes []*storage.Volume // sorted by name
	// reserved holds the bytes that running and planned copies may still write, by node.
	reserved map[string]int64
	// failing is the set of nodes that report an unusable replica, or on which a resync keeps failing. A replica
	// that is merely absent from a new disk does not count.
	failing map[string]bool
	// stuck is the set of replicas that do not start to synchronize. LossTimer.Observe fills it.
	stuck map[replicaID]bool
	paths *Paths
	pins  func() storage.Pins
	// planned is the set of volumes that a rebalance plan changes.
	planned map[*storage.Volume]bool
	// examined counts the candidate nodes that planning has examined, as a measure of its cost.
	examined int
}

// replicaID identifies the replica of a volume on a node.
type replicaID struct{ uuid, node string }

// NewCluster returns a planner for a view that the leader has confirmed.
func NewCluster(p *status.RelocationInput) *Cluster {
	nodes := map[string]StorageNode{}
	for _, name := range p.Members.Storage() {
		l := p.Leases[name]
		// A node that has just started has not reported its disk yet, so it has no share.
		online := p.RunsStorage(name) && p.Drained[name].IsZero() && !p.Stopping[name] && l.Room.Volumes.Size > 0
		nodes[name] = StorageNode{Node: name, Online: online, Space: l.Space,
			Size: l.Room.Volumes.Size, Domain: DomainOf(p.NodeLabels[name])}
	}
	c := &Cluster{view: p, gate: status.ErasureGate(&p.ErasureInput), nodes: StorageNodes(nodes, p.Storage.Volumes),
		byName: map[string]*StorageNode{}, reserved: map[string]int64{}, failing: map[string]bool{}, stuck: map[replicaID]bool{}}
	c.ranking, c.paths, c.pins = rankingOf(c.nodes), NewPaths(&p.NodeInput), sync.OnceValue(p.Storage.Pins)
	for i := range c.nodes {
		c.byName[c.nodes[i].Node] = &c.nodes[i]
		c.failing[c.nodes[i].Node] = status.DiskFailure(p.Leases[c.nodes[i].Node]) != ""
	}
	c.volumes = slices.SortedFunc(maps.Values(p.Storage.Volumes),
		func(a, b *storage.Volume) int { return strings.Compare(a.Name, b.Name) })
	for _, v := range c.volumes {
		for _, o := range v.Config.Others {
			if o.State == core.NewCopy {
				c.reserved[o.Node] += max(c.need(v)-c.allocated(v, o.Node), 0)
			}
			if c.broken(v, o.Node) && !p.IsAbsent(v.Config.UUID, o.Node) || c.keepsFailing(v, o.Node) {
				c.failing[o.Node] = true
			}
		}
	}
	return c
}

// allocated returns the disk space of the replica of v on a node, without its snapshots, or 0 if it is
// unknown.
func (c *Cluster) allocated(v *storage.Volume, node string) int64 {
	if r := c.view.Leases[node].Report(v.Config.UUID); r != nil {
		return r.Allocated
	}
	return 0
}

// need returns the space that a new replica takes with its snapshots. Replicas are sparse, so that is
// what the primary has allocated, unless the volume is reserved. If the primary does not report that, or
// still reads from the snapshot of another volume, need returns an upper bound.
func (c *Cluster) need(v *storage.Volume) int64 {
	if v.IsReserved() {
		return v.ReservedSize() + c.view.SnapshotReport(v, v.Config.Primary).Used
	}
	if n := c.allocated(v, v.Config.Primary); n > 0 && !v.IsView() && !v.IsFilling(v.Config.Primary) {
		return n + c.view.SnapshotReport(v, v.Config.Primary).Used
	}
	if disk := c.view.Leases[v.Config.Primary].Room.Volumes; disk.Size > 0 {
		return min(v.Config.Size+c.view.SnapshotReport(v, v.Config.Primary).Used, disk.Size-disk.Free)
	}
	return v.Config.Size
}

// headroom returns the free space that automatic moves leave on a node for the writes of hosts.
func headroom(s *StorageNode) int64 { return min(s.Size/20, 16<<30) }

// accepts reports whether a node can take a new replica of v, and has room for its data.
func (c *Cluster) accepts(s *StorageNode, v *storage.Volume) bool {
	c.examined++
	return c.missingSpace(s, v) == 0 && c.usable(s, v)
}

// usable reports whether a node can take a new replica of v if it has the space.
func (c *Cluster) usable(s *StorageNode, v *storage.Volume) bool {
	return s.Online && !c.failing[s.Node] && c.view.CanTake(v, s.Node)
}

// missingSpace returns how many more free bytes a node needs for a new replica of v.
func (c *Cluster) missingSpace(s *StorageNode, v *storage.Volume) int64 {
	// A resync cannot use the space that is kept for the writes of hosts.
	missing := c.reserved[s.Node] + c.need(v) + max(headroom(s), file.Kept(s.Size)+file.Margin(s.Size)) - s.Space
	if s.cannotReserve(v, c.reserved[s.Node]) {
		missing = max(missing, c.reserved[s.Node]+v.ReservedSize()-file.Spare(s.Space, s.Size))
	}
	return max(missing, 0)
}

// domains returns the failure domains of the nodes, except for that of the node without.
func (c *Cluster) domains(nodes []string, without string) (out []Domain) {
	for _, n := range nodes {
		if s := c.byName[n]; s != nil && n != without {
			out = append(out, s.Domain)
		}
	}
	return out
}

// target returns the best eligible node for a replica of v next to the kept domains, or nil.
func (c *Cluster) target(v *storage.Volume, kept []Domain, eligible func(*StorageNode) bool) (best *StorageNode) {
	c.paths.setAffinity(v, c.nodes)
	for i := range c.nodes {
		s := &c.nodes[i]
		if c.accepts(s, v) && (best == nil || c.compare(s, best, kept, 0) < 0) && (eligible == nil || eligible(s)) {
			best = s
		}
	}
	return best
}

// reserve accounts for the move of a replica of v from the node from, which may be empty.
func (c *Cluster) reserve(v *storage.Volume, from string, to *StorageNode) {
	c.reserved[to.Node] += c.need(v)
	to.Bytes += v.Config.Size
	if g := c.paths.groupOf[v.Config.UUID]; g != nil {
		g.replicas[to.Node]++
	}
	if s := c.byName[from]; s != nil {
		s.Bytes -= v.Config.Size
	}
}

// serving reports whether the primary of v serves it, so that a new replica has a source.
func (c *Cluster) serving(v *storage.Volume) bool {
	_, undecided := c.view.Restored[v.Config.UUID]
	return v.State == storage.Ready && !undecided && c.view.RunsStorage(v.Config.Primary) &&
		status.ReplicaWorks(c.view.Leases[v.Config.Primary].Report(v.Config.UUID), "serving")
}

// broken reports whether a running node reports that it cannot use its replica of v.
func (c *Cluster) broken(v *storage.Volume, node string) bool {
	r := c.view.Leases[node].Report(v.Config.UUID)
	return c.view.RunsStorage(node) && r != nil && (r.State == "error" || r.State == "failed")
}

// resync returns what the primary of v reports about the replica on a node.
func (c *Cluster) resync(v *storage.Volume, node string) replica.Peer {
	if r := c.view.Leases[v.Config.Primary].Report(v.Config.UUID); r != nil && r.Replica != nil {
		for _, p := range r.Replica.Peers {
			if p.Node == node {
				return p
			}
		}
	}
	return replica.Peer{}
}

// keepsFailing reports whether the resync of the replica of v on a running node keeps failing.
func (c *Cluster) keepsFailing(v *storage.Volume, node string) bool {
	return c.view.RunsStorage(node) && c.resync(v, node).Failures >= core.FailingResync
}

// advances reports whether the replica of v on a node is synchronizing, and not only repeating failed attempts.
func (c *Cluster) advances(v *storage.Volume, node string) bool {
	return c.resync(v, node).Syncing && !c.keepsFailing(v, node)
}

const (
	notServed   = "the volume has no serving in-sync replica"
	noSpace     = "no online node without a replica of the volume has enough free space"
	noOtherNode = "every other storage node already has a replica of the volume; add a node"
	noUsable    = "every node without a replica of the volume is down or drained, has a failed replica, " +
		"or cannot take this volume yet"
)

// whyNoTarget returns why no node accepts a new replica of v.
func (c *Cluster) whyNoTarget(v *storage.Volume) string {
	why, members := noOtherNode, v.Config.Members()
	for i := range c.nodes {
		switch s := &c.nodes[i]; {
		case slices.Contains(members, s.Node):
		case c.usable(s, v):
			return noSpace
		default:
			why = noUsable
		}
	}
	return why
}

// stalled returns why the replica of v on a node cannot be synchronized now, or "".
func (c *Cluster) stalled(v *storage.Volume, node string) string {
	switch s := c.byName[node]; {
	case !c.serving(v):
		return notServed
	case !c.view.RunsStorage(node):
		return node + " is down"
	case c.broken(v, node):
		return node + " cannot use its replica"
	case c.resync(v, node).Unread > 0:
		return v.Config.Primary + " has unreadable blocks"
	case s.Space < headroom(s)/4 && !c.resync(v, node).Syncing:
		return "the disk of " + node + " is full"
	case c.paths.isSlow(v, node):
		return "the disk of " + node + " is slow"
	case c.keepsFailing(v, node):
		return "the resync of the replica on " + node + " keeps failing"
	case c.stuck[replicaID{v.Config.UUID, node}]:
		return "the replica on " + node + " does not synchronize"
	}
	return ""
}

// Copying returns the number of replicas that are being synchronized, and how many of them restore
// the redundancy of a volume. A stalled copy does not count, so it cannot hold up other volumes.
func (c *Cluster) Copying() (all, repairs int) {
	for _, v := range c.volumes {
		for _, o := range v.Config.Others {
			if c.stalled(v, o.Node) != "" {
				continue
			}
			all++
			if len(v.Config.Others) > len(v.Replacing) {
				repairs++
			}
		}
	}
	return all, repairs
}

func replicaMove(v *storage.Volume, from string) api.Move {
	return api.Move{Volume: v.Name, UUID: v.Config.UUID, Kind: api.MoveReplica, From: from, Size: v.Config.Size,
		State: api.MovePending}
}

func blocked(m api.Move, reason string) api.Move {
	m.State, m.Reason = api.MoveBlocked, reason
	return m
}

// replacement returns the progress of the replacement of the replica on from, which has started.
func (c *Cluster) replacement(v *storage.Volume, from string) api.Move {
	m := replicaMove(v, from)
	m.To, m.State = v.Replacing[from], api.MoveRunning
	if v.Config.InSync(m.To) {
		m.Copied = m.Size
		if why := c.paths.replacementWaits(v, c.nodes, from); why != "" {
			return c.awaitGroup(v, blocked(m, why))
		}
		switch {
		case !c.serving(v):
			return blocked(m, notServed)
		case !c.view.RunsStorage(m.To):
			return blocked(m, m.To+" is down")
		case from == v.Config.Primary && c.paths.successor(v, c.nodes) == nil:
			return blocked(m, "every other node with an in-sync replica is down or drained")
		}
		if w := c.gate.Check(replacedReplica(v, from)); w != nil {
			return blocked(m, "the replica on "+from+" stays, because "+w.Error())
		}
		return c.awaitSnapshots(v, m)
	}
	if p := c.resync(v, m.To); p.Syncing {
		m.Copied = max(0, m.Size-p.Dirty)
	}
	if why := c.stalled(v, m.To); why != "" {
		return blocked(m, why)
	}
	return m
}

// awaitGroup reports a blocked move of v as running if it waits only for a volume of its group, and that
// volume is making the same move or may be about to.
func (c *Cluster) awaitGroup(v *storage.Volume, m api.Move) api.Move {
	x := c.paths.awaitedByGroup(v, m.From)
	if x != nil && c.byName[m.To] != nil && len(c.paths.BlockingHosts(v, c.nodes, m.From)) == 0 &&
		(x.Replacing[m.From] == m.To && c.stalled(x, m.To) == "" || c.immovable(x) == "" && c.accepts(c.byName[m.To], x)) {
		m.State = api.MoveRunning
	}
	return m
}

// immovable returns why no further replica of v can be added now, or "".
func (c *Cluster) immovable(v *storage.Volume) string {
	switch {
	case v.Store != "":
		return "the volume has its own backing store, which cannot move"
	case !c.serving(v):
		return notServed
	case len(v.Replacing) > 0 || len(v.Config.Members()) > status.MaxReplicas:
		return "another replica of the volume is being replaced"
	}
	if w := c.gate.Dispute(v); w != nil {
		return w.Error()
	}
	return ""
}

// Replaced returns the orders for all replicas that have a working successor. Such a replica may still
// have to hand over its volume or its snapshots.
func (c *Cluster) Replaced() (out []erasure.Order) {
	for _, v := range c.volumes {
		for old, by := range v.Replacing {
			if provenInSync(v, by, c.view.Leases) {
				out = append(out, replacedReplica(v, old))
			}
		}
	}
	return out
}

// queued reports whether a move of v must only wait for a replacement that is making progress.
func (c *Cluster) queued(v *storage.Volume) bool {
	for from := range v.Replacing {
		if c.replacement(v, from).State != api.MoveRunning {
			return false
		}
	}
	return len(v.Replacing) > 0
}

// Evacuate returns a move for each replica on a node. A pending move without a new node waits for
// another move of its volume.
func (c *Cluster) Evacuate(node string) (moves []api.Move) {
	for _, v := range c.volumes {
		if slices.Contains(v.Config.Members(), node) {
			moves = append(moves, c.evacuate(v, node))
		}
	}
	return moves
}

// LeftBehind returns a skipped move for each replica on a node that belongs to a deleted volume.
// Such a replica cannot move, because no node serves the volume.
func (c *Cluster) LeftBehind(node string) (moves []api.Move) {
	deleted := c.view.Storage.ListDeleted()
	for i := range deleted {
		v := &deleted[i]
		if !slices.Contains(v.Config.Members(), node) || v.Reaches() || v.Kept.Left != "" {
			continue
		}
		m := replicaMove(v, node)
		m.State, m.Reason = api.MoveSkipped, "the volume is deleted, so its replica stays on "+node
		if len(othersInSync(v, node)) == 0 {
			m.Reason += "; no other node has its data, so if you still need it, run " +
				advice.Run("volume recover %s --from %s", m.UUID, m.UUID) + " before you remove the node"
		}
		moves = append(moves, m)
	}
	return moves
}

// Abandoned returns the replacements that the evacuation of a node cancels, because their new
// replica is on that node and cannot be completed.
func (c *Cluster) Abandoned(node string) (cancel []api.Move) {
	for _, v := range c.volumes {
		if c.abandons(v, node) {
			cancel = append(cancel, c.replacement(v, ReplacedBy(v, node)))
		}
	}
	return cancel
}

func (c *Cluster) abandons(v *storage.Volume, node string) bool {
	return v.Config.Other(node) != nil && ReplacedBy(v, node) != "" && c.serving(v) && c.unusable(v, node)
}

// unusable reports whether a node is not a member or cannot use its replica of v.
func (c *Cluster) unusable(v *storage.Volume, node string) bool {
	r := c.view.Members.Members[node]
	return r != nil && (!r.Active() || c.broken(v, node))
}

func (c *Cluster) evacuate(v *storage.Volume, node string) api.Move {
	m := replicaMove(v, node)
	switch why := c.immovable(v); {
	case v.Replacing[node] != "":
		return c.replacement(v, node)
	case v.Reaches(): // the drain hands a volume on shared disks over, and there is nothing to copy
		m.Kind, m.Size = api.MovePrimary, 0
		return blocked(m, "no other node has taken over the shared volume yet")
	case c.queued(v) || c.abandons(v, node):
		return m
	case why != "":
		return blocked(m, why)
	}
	var missingLogin string
	to := c.target(v, c.domains(v.Config.Members(), node), func(s *StorageNode) bool {
		why := c.paths.missingLogin(v, node, s.Node)
		missingLogin = cmp.Or(missingLogin, why)
		return why == ""
	})
	if to == nil {
		why := cmp.Or(missingLogin, c.whyNoTarget(v))
		if why == noOtherNode && len(othersInSync(v, node)) > 0 {
			why += ", or keep one replica fewer with " + advice.Run("volume replica remove %s %s", v.Name, node)
		}
		return blocked(m, why)
	}
	c.reserve(v, node, to)
	m.To = to.Node
	return m
}
