package replica

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// This file simulates snapshots of the volume (SAFETY §9). It assumes that the undo log is durable,
// which the tests of block/snap check.

// snapshot is a snapshot that was requested.
type snapshot struct {
	op       *op // its ID is also the ID of the snapshot
	answered time.Duration
	content  map[int64]uint64 // the first value that any replica has shown for each block
}

// undoLog is a snapshot on one replica.
type undoLog struct {
	*snapshot
	old       map[int64]uint64 // the preserved blocks; nil until the cut
	committed bool
	foreign   bool // the backing store was rolled back without it
}

const (
	snapshotter   = 98 // ID of the client that takes snapshots
	keptSnapshots = 6
)

// snapshotLoop takes, checks and removes snapshots.
func (c *cluster) snapshotLoop() {
	c.after(c.between(100*time.Millisecond, 2*time.Second), func() {
		c.checkSnapshots()
		for _, n := range c.nodes {
			if p := n.proc; p != nil && p.m.Role() == core.Serving {
				c.requestSnapshot(p)
			}
		}
		if len(c.snapshots) > keptSnapshots {
			c.removeSnapshot(c.snapshots[c.r.IntN(len(c.snapshots))])
		}
		if c.now < c.o.Faults+4*time.Second {
			c.snapshotLoop()
		}
	})
}

// requestSnapshot prepares a snapshot and asks p to cut it, with writes just before and after.
func (c *cluster) requestSnapshot(p *proc) {
	h := &c.hist
	h.next++
	s := &snapshot{content: map[int64]uint64{},
		op: &op{id: h.next, kind: core.Snap, client: snapshotter, call: c.now, era: h.era, lease: p.m.State().Lease}}
	s.op.then = func(err error) { c.snapshotAnswered(s, err) }
	c.logf("%s is asked for snapshot %d", p.inc, s.op.id)
	c.snapshots = append(c.snapshots, s)
	for _, n := range c.nodes {
		if n.proc != nil {
			n.undo = append(n.undo, &undoLog{snapshot: s})
		}
	}
	c.submit(s.op, p)
	for i := range 2 {
		c.issue(extra+i, p, opConstraints{kind: core.Write})
	}
	hold := replica.MaxHold
	if c.chance(0.2) {
		hold = c.between(0, 3*time.Millisecond) // the caller gives up
	}
	c.after(hold, func() {
		if !s.op.done {
			p.handle("client", p.m.AbandonSnap)
		}
	})
}

// cutSnapshot performs an Action of kind Snap, which sometimes fails.
func (n *node) cutSnapshot(id uint64) error {
	i := slices.IndexFunc(n.undo, func(u *undoLog) bool { return u.op.id == id && u.old == nil })
	if i < 0 || n.c.chance(0.05) {
		n.c.seen["a replica fails to cut a snapshot"]++
		return errors.New("the snapshot is not prepared")
	}
	n.c.logf("%s cuts snapshot %d", n.name, id)
	n.undo[i].old = map[int64]uint64{}
	return nil
}

// snapshotAnswered commits a snapshot on the replicas that have cut it, and removes it elsewhere.
func (c *cluster) snapshotAnswered(s *snapshot, err error) {
	c.logf("snapshot %d is answered: %v, error %v", s.op.id, s.op.cut, err)
	if errors.Is(err, core.ErrSnapAbandoned) {
		c.seen["a snapshot is abandoned"]++
	}
	if err != nil {
		c.removeSnapshot(s)
		return
	}
	s.answered = c.now
	for _, n := range c.nodes {
		if slices.Contains(s.op.cut.Nodes, n.name) {
			c.after(c.between(0, 100*time.Millisecond), func() { n.commitSnapshot(s) })
		} else {
			n.dropSnapshots(s.owns)
		}
	}
}

func (s *snapshot) owns(u *undoLog) bool { return u.snapshot == s }

// commitSnapshot flushes the backing store and then commits, as snap.Device.Commit does.
func (n *node) commitSnapshot(s *snapshot) {
	i := slices.IndexFunc(n.undo, s.owns)
	if d := n.disk; i < 0 || n.proc.lossy != nil || d.late != nil || d.dying != nil && d.dying.flushes {
		n.dropSnapshots(s.owns)
		return
	}
	u := n.undo[i]
	n.c.check("only a replica that has cut commits a snapshot", u.old != nil, "%s has not cut snapshot %d", n.name, s.op.id)
	n.disk.flushed(n.disk.mark())
	u.committed = true
	n.checkSnapshot(u)
}

func (c *cluster) removeSnapshot(s *snapshot) {
	c.snapshots = slices.DeleteFunc(c.snapshots, func(o *snapshot) bool { return o == s })
	for _, n := range c.nodes {
		n.dropSnapshots(s.owns)
	}
}

func (n *node) dropSnapshots(drop func(*undoLog) bool) { n.undo = slices.DeleteFunc(n.undo, drop) }

// discardSnapshots performs an Action of kind DiscardSnaps.
func (n *node) discardSnapshots() {
	n.c.logf("%s discards its snapshots", n.name)
	n.c.check("only a rolled-back replica discards snapshots",
		n.rolledBack > 0 || !slices.ContainsFunc(n.undo, func(u *undoLog) bool { return u.committed }), "%s discards them", n.name)
	n.undo = nil
}

// copySnapshots returns the snapshots that an image of the node's disks contains.
func (n *node) copySnapshots() (out []*undoLog) {
	for _, u := range n.undo {
		if u.committed {
			copied := *u
			copied.old = maps.Clone(u.old)
			out = append(out, &copied)
		}
	}
	return out
}

// rollBackSnapshots either restores the snapshot files from the node's image, or leaves the newer
// ones next to the old backing store. It does the latter only if the replica's age has increased since
// the image, because no node can detect the rollback otherwise. DESIGN.md states this limit.
func (n *node) rollBackSnapshots() {
	n.rolledBack = n.c.now
	if len(n.undo) == 0 || n.c.log.ages[n.name] <= n.image.part.read().Age || n.c.chance(0.3) {
		n.undo = n.image.undo
		return
	}
	for _, u := range n.undo {
		u.foreign = true
	}
}

// repairsItself reports whether a is a write with which a serving primary repairs its own replica,
// while no client writes to the range.
func (p *proc) repairsItself(a *core.Action) bool {
	if len(p.n.disk.was) == 0 || a.Kind != core.Write || p.m.Role() != core.Serving {
		return false
	}
	for _, o := range p.ops {
		if o.writes() && o.off*block < a.Off+a.Len && a.Off < (o.off+o.n)*block {
			return false
		}
	}
	return true
}

// preserve keeps the contents of a block that is about to be overwritten.
func (n *node) preserve(b int64, repaired bool) {
	for _, u := range n.undo {
		if _, has := u.old[b]; has || u.old == nil {
			continue
		}
		u.old[b] = n.disk.now[b]
		if n.disk.damaged(b) {
			n.c.check("a repair also repairs the snapshots", !repaired,
				"%s preserves the damage in block %d for snapshot %d", n.name, b, u.op.id)
		}
	}
}

func (c *cluster) checkSnapshots() {
	for _, n := range c.nodes {
		for _, u := range n.undo {
			// A replica learns only from the other nodes that it was rolled back.
			if u.committed && (!u.foreign || c.log.since[n.name] > n.rolledBack && !n.back) {
				n.checkSnapshot(u)
			}
		}
	}
}

// checkSnapshot checks that a replica shows the same contents as every earlier look at the snapshot.
// The first look enters the history as a read during the request, so the snapshot must contain
// every write that was acknowledged before.
func (n *node) checkSnapshot(u *undoLog) {
	c, wrong := n.c, int64(-1)
	read := func(b int64) uint64 {
		if v, preserved := u.old[b]; preserved {
			return v
		}
		return n.disk.now[b]
	}
	for _, b := range c.hist.blocks {
		switch want, known := u.content[b]; {
		case read(b)>>63 == 1: // the disk has corrupted it
		case !known:
			u.content[b] = read(b)
			if u.op.era == c.hist.era {
				c.hist.add(&op{off: b, n: 1, call: u.op.call, era: u.op.era}, u.answered, func(int64) uint64 { return read(b) })
			}
		case read(b) != want:
			wrong = b
		}
	}
	c.check("a snapshot is equal everywhere and never changes", wrong < 0, "block %d of snapshot %d holds %d on %s, and held %d",
		wrong, u.op.id, read(wrong), n.name, u.content[wrong])
}
