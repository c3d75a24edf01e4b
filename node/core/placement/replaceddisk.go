package placement

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// Self-healing refills a replaced data disk in two steps (SAFETY §11.14). It first gives up each replica of which
// the disk has no files. The volume then misses a replica, and gets a new one like after the loss of a node.

// refillable reports whether the replica of v on node is absent, and the node could take it again.
func (c *Cluster) refillable(v *storage.Volume, node string) bool {
	s, largest := c.byName[node], c.view.Leases[node].Room.Largest
	return s != nil && v.Made(node) && c.view.IsAbsent(v.Config.UUID, node) && s.Online && !c.failing[node] &&
		c.missingSpace(s, v) == 0 && (largest == 0 || largest >= v.Config.Size) && c.whyAbsentStays(v, node) == ""
}

// whyAbsentStays returns why the previous disk of node may have data of v that no other replica has, or "".
func (c *Cluster) whyAbsentStays(v *storage.Volume, node string) string {
	switch {
	case !c.view.Assess(v).MayRemove(node) || status.HasLastSourceData(&c.view.ReplicaInput, v, node):
		return "the previous disk of " + node + " may have data that no online replica has"
	case RefuseLastSnapshotCopy(v, c.pins(), node) != nil:
		return "the previous disk of " + node + " has the last copy of a snapshot"
	}
	return ""
}

// whyNoRebuild returns why the lost replica of v on node can be rebuilt neither there nor on another node.
func (c *Cluster) whyNoRebuild(v *storage.Volume, node string) string {
	s := c.byName[node]
	switch {
	case s == nil || !c.view.IsAbsent(v.Config.UUID, node):
	case c.whyAbsentStays(v, node) != "":
		return c.whyAbsentStays(v, node)
	case c.missingSpace(s, v) > 0:
		return "the new disk of " + node + " needs " + status.Bytes(c.missingSpace(s, v)) + " more free space"
	}
	return c.whyNoTarget(v)
}

// refill returns the move that gives up an absent replica.
func (c *Cluster) refill(v *storage.Volume, m api.Move) api.Move {
	m.To = m.From
	if w := c.gate.Check(erasure.AbsentReplica(v, m.From)); w != nil {
		return blocked(m, w.Error())
	}
	c.reserve(v, m.From, c.byName[m.From])
	return m
}

// IsRefill reports whether a move of Heal is to be started with erasure.AbsentReplica.
func IsRefill(m api.Move) bool { return m.From != "" && m.From == m.To }

// inheritedStart returns since when a replica of v was lost, if it was absent at the last call of Observe and has
// been given up since. The delay must not begin again for the replica that v now misses.
func (t *LossTimer) inheritedStart(v *storage.Volume) (since env.Boot, ok bool) {
	l, ok := t.absent[v.Config.UUID]
	return t.since[l], ok && !slices.Contains(v.Config.Members(), l.node)
}

// awaitsErasure returns a usable node that has yet to confirm the erasure of its replica of v, or "". The node can
// take a new replica as soon as it has.
func (c *Cluster) awaitsErasure(v *storage.Volume) string {
	for i := range c.nodes {
		s := &c.nodes[i]
		if v.Dropped[s.Node] != 0 && s.Online && !c.failing[s.Node] && !status.StorageUnmounted(c.view.Leases[s.Node]) {
			return s.Node
		}
	}
	return ""
}
