package placement

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// loss identifies a lost replica. node is empty if the replica was removed with its node.
type loss struct {
	uuid, node  string
	incarnation uint64 // of the node, so that a node that has returned in between starts a new loss
}

// losses returns the lost replicas of v. A replica is lost if it is out of sync and its node is not
// a member or cannot use it, or if the replica is stuck.
func (c *Cluster) losses(v *storage.Volume) (out []loss) {
	for _, o := range v.Config.Others {
		if c.unusable(v, o.Node) || c.stuck[replicaID{v.Config.UUID, o.Node}] {
			out = append(out, loss{v.Config.UUID, o.Node, c.view.Members.Members[o.Node].Incarnation})
		}
	}
	if v.Short > 0 && len(v.Config.Members()) < status.MaxReplicas {
		out = append(out, loss{uuid: v.Config.UUID})
	}
	return out
}

// LossTimer measures how long replicas have been lost. The zero value is ready for use.
type LossTimer struct {
	since map[loss]env.Boot
	idle  map[replicaID]env.Boot // since when each out-of-sync replica could have been synchronizing
	// drained holds the last time at which each node was seen drained.
	drained map[string]env.Boot
	// absent holds a loss of each volume whose replica is absent from its node's disk, by UUID.
	absent map[string]loss
}

// stuckAfter is how long a replica on a member may fail to start or to advance its resync before it is stuck.
const stuckAfter = time.Minute

// markStuck finds the replicas that stay out of sync although their node is a member and reports no
// error. The node's disk may hang, its storage worker may be down, or the primary may not reach it.
// A primary synchronizes one replica at a time, so waiting for another replica does not count.
func (t *LossTimer) markStuck(c *Cluster, now env.Boot) {
	next := map[replicaID]env.Boot{}
	for _, v := range c.volumes {
		for _, o := range v.Config.Others {
			if r := c.view.Members.Members[o.Node]; r == nil || !r.Active() || c.advances(v, o.Node) {
				continue
			}
			id := replicaID{v.Config.UUID, o.Node}
			since, known := t.idle[id]
			if !known {
				since = now
			}
			busy := slices.ContainsFunc(v.Config.Members(), func(n string) bool { return c.advances(v, n) })
			if c.stuck[id] = now.Sub(since) >= stuckAfter; c.stuck[id] || c.serving(v) && !busy {
				next[id] = since
			}
		}
	}
	t.idle = next
}

// Observe records the replicas that are lost now, and forgets all others. For a replica that it
// sees for the first time, it counts from the eviction of the node as recorded in the cluster
// state, so a change of the leader does not restart the delay. From then on it uses only the boot
// clock, which cannot be set. The delay of a replica on a drained node starts when the drain ends.
// Observe also marks the stuck replicas in c.
func (t *LossTimer) Observe(c *Cluster, now env.Boot, wall time.Time) {
	t.markStuck(c, now)
	if t.drained == nil {
		t.drained = map[string]env.Boot{}
	}
	for node := range c.view.Drained {
		t.drained[node] = now
	}
	evicted := map[string]time.Time{}
	for _, h := range c.view.History {
		if r := c.view.Members.Members[h.Node]; h.Event == fencing.EventEvicted && r != nil && !r.Active() {
			evicted[h.Node] = h.At
		}
	}
	next, absent := map[loss]env.Boot{}, map[string]loss{}
	for _, v := range c.volumes {
		for _, l := range c.losses(v) {
			since, known := t.since[l]
			if !known {
				since = now
				if at := evicted[l.node]; !at.IsZero() {
					since = now.Add(-min(max(wall.Sub(at), 0), MaxHealingDelay))
				}
			}
			if at, ok := t.inheritedStart(v); ok && l.node == "" {
				since = min(since, at)
			}
			if c.view.IsAbsent(l.uuid, l.node) {
				absent[l.uuid] = l
			}
			// An unfinished replacement is canceled even on a drained node, so its delay keeps running.
			if at, was := t.drained[l.node]; was && ReplacedBy(v, l.node) == "" {
				since = max(since, at)
			}
			next[l] = since
		}
	}
	t.since, t.absent = next, absent
}

const (
	// MaxHealingDelay is the longest delay of self-healing.
	MaxHealingDelay = 30 * 24 * time.Hour
	// leaderGrace is how long a new leader waits before it rebuilds anything, unless the delay is
	// shorter. After a power cut, that gives the slower nodes time to boot.
	leaderGrace = 2 * time.Minute
)

// Healing holds the inputs of Heal.
type Healing struct {
	Timer   *LossTimer
	Now     env.Boot
	Delay   time.Duration
	Leading time.Duration // how long this node has been the leader
	Off     bool          // only the replicas of replaced nodes become due
}

// urgent reports whether a replica was removed with a node that an operator is replacing. That node will
// not return, so the rebuild has nothing to wait for.
func (c *Cluster) urgent(l loss) bool { return l.node == "" && c.view.Replacements.Rebuilding }

// betterNode returns the name of a node that is about to become usable, and with which the replicas of v
// would share fewer failure domains than with the node to. It returns "" if there is no such node, or if
// the volume's writes are waiting for the rebuild.
func (c *Cluster) betterNode(v *storage.Volume, to *StorageNode) string {
	if v.Config.BelowMinimum() {
		return ""
	}
	kept := c.domains(v.Config.ISR, "")
	shared := to.Domain.overlap(kept)
	for _, name := range c.view.Replacements.Awaited {
		if DomainOf(c.view.Replacements.Labels[name]).overlap(kept) < shared {
			return name
		}
	}
	for i := range c.nodes {
		s := &c.nodes[i]
		if c.isStarting(s) && s.Domain.overlap(kept) < shared {
			return s.Node
		}
	}
	return ""
}

// isStarting reports whether a node is a member, but does not report its storage yet.
func (c *Cluster) isStarting(s *StorageNode) bool {
	r := c.view.Members.Members[s.Node]
	return r != nil && r.Active() && c.view.Drained[s.Node].IsZero() && (!c.view.RunsStorage(s.Node) || s.Size == 0)
}

// left returns the time until a lost replica is due.
func (c *Cluster) left(h Healing, l loss) time.Duration {
	if c.urgent(l) {
		return 0
	}
	return h.left(l)
}

// left returns the rest of the normal delay for a lost replica.
func (h Healing) left(l loss) time.Duration {
	since, known := h.Timer.since[l]
	switch {
	case h.Off:
		return MaxHealingDelay
	case !known:
		return h.Delay
	}
	return max(h.Delay-h.Now.Sub(since), min(h.Delay, leaderGrace)-h.Leading)
}

// MostlyDown reports whether more than half of the storage nodes are down without being drained.
// The cause is then more likely the network or the power than the nodes, and rebuilding everything
// would overload and fill the remaining nodes.
func (c *Cluster) MostlyDown() bool {
	down := 0
	for i := range c.nodes {
		if n := c.nodes[i].Node; !c.view.RunsStorage(n) && c.view.Drained[n].IsZero() {
			down++
		}
	}
	return 2*down > len(c.nodes)
}

// Heal returns a move for each lost replica, starting with the volumes that have the fewest in-sync
// replicas. A move can start if it is pending and has a new node. Heal also returns the running
// replacements to cancel, because their new replica was lost before it was complete.
func (c *Cluster) Heal(h Healing) (moves, cancel []api.Move) {
	degraded := slices.DeleteFunc(slices.Clone(c.volumes), func(v *storage.Volume) bool {
		return len(v.Config.Others) == 0 && v.Short == 0
	})
	slices.SortStableFunc(degraded, func(a, b *storage.Volume) int {
		return cmp.Compare(len(a.Config.ISR), len(b.Config.ISR))
	})
	paused := c.MostlyDown()
	for _, v := range degraded {
		planned := false
		for _, l := range c.losses(v) {
			m, left := replicaMove(v, l.node), c.left(h, l)
			switch old, why := ReplacedBy(v, l.node), c.immovable(v); {
			case old != "":
				if left <= 0 && !paused && c.serving(v) {
					cancel = append(cancel, c.replacement(v, old))
				}
				continue
			case v.Replacing[l.node] != "":
				m = c.replacement(v, l.node)
			case !c.view.Drained[l.node].IsZero():
				m = blocked(m, l.node+" is drained and expected to return; to rebuild now, run "+
					advice.Run("node evacuate %s", l.node))
			case planned || c.queued(v):
				m.Reason = "another replica of the volume is rebuilt first"
			case why != "":
				m = blocked(m, why)
			case paused:
				m = blocked(m, "more than half of the storage nodes are down")
			default:
				m = c.rebuild(h, v, l)
				planned = m.To != "" && m.State == api.MovePending
			}
			moves = append(moves, m)
		}
	}
	return moves, cancel
}

// rebuild returns the move for a lost replica of a volume that can get a new one.
func (c *Cluster) rebuild(h Healing, v *storage.Volume, l loss) api.Move {
	m, left, refill := replicaMove(v, l.node), c.left(h, l), c.refillable(v, l.node)
	switch to := c.target(v, c.domains(v.Config.ISR, l.node), nil); {
	case l.node == "" && to == nil && c.awaitsErasure(v) != "" && left <= 0:
		m.Reason = "the rebuild waits until " + c.awaitsErasure(v) + " has erased its previous replica"
	case to == nil && !refill:
		m = blocked(m, c.whyNoRebuild(v, l.node))
	case c.urgent(l) && h.left(l) > 0 && c.betterNode(v, to) != "":
		m.Reason = "the rebuild waits for " + c.betterNode(v, to) + ", because " + to.Node +
			" shares a zone or rack with another replica"
	case left > 0 && h.Off:
		m = blocked(m, "self-healing is off")
	case left > 0:
		m.Reason = fmt.Sprintf("the rebuild starts in %v", (left + time.Second - 1).Truncate(time.Second))
	case refill && (to == nil || c.gate.Check(erasure.AbsentReplica(v, l.node)) == nil):
		m = c.refill(v, m)
	default:
		c.reserve(v, l.node, to)
		m.To = to.Node
	}
	return m
}

// ReplacedBy returns the node whose replica of v is being replaced by the replica on node, or "".
func ReplacedBy(v *storage.Volume, node string) string {
	for _, old := range v.Config.Members() {
		if by, replacing := v.Replacing[old]; replacing && by == node {
			return old
		}
	}
	return ""
}
