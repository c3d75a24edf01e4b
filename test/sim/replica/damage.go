package replica

import (
	"errors"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// This file simulates disk faults: silent corruption of blocks, ranges that can no longer be read
// or written, and the rollback of a whole node to an earlier time.

// diskFault describes the operations that a disk fails.
type diskFault struct {
	off, end               int64 // byte range in which reads and writes fail
	reads, writes, flushes bool
	first                  func() // if not nil, called at the first failure
}

// fails reports whether the disk fails an operation.
func (d *disk) fails(k core.Kind, off, n int64) bool {
	if k == core.Read && d.sums {
		for b := range d.was {
			if b*block < off+n && off < (b+1)*block {
				return true
			}
		}
	}
	y := d.dying
	if y == nil {
		return false
	}
	bad := y.flushes
	if k != core.Flush {
		bad = off < y.end && y.off < off+n && (k == core.Read && y.reads || k != core.Read && y.writes)
	}
	if bad && y.first != nil {
		y.first()
		y.first = nil
	}
	return bad
}

// readError returns the error of a read, or nil.
func (n *node) readError(off, length int64) (err error) {
	switch d := n.disk; {
	case d.flaky > 0:
		d.flaky--
		err = errLink
	case d.fails(core.Read, off, length):
		err = errMedium
	default:
		return nil
	}
	n.unread = n.c.now
	return err
}

// costsReplicaLate reports whether a partial write to block b would be a new fault after all faults have
// ended. Before FormatWithHoles, a secondary cannot report that it needs a repair first, and is dropped.
func (c *cluster) costsReplicaLate(b int64) bool {
	return c.now >= c.o.Faults && c.o.Format < core.FormatWithHoles &&
		slices.ContainsFunc(c.nodes, func(n *node) bool { return n.disk.damaged(b) })
}

// injectReadErrors makes the next few reads of a disk fail with an error that is unknown to core.
func (c *cluster) injectReadErrors(n *node) {
	n.disk.flaky, n.joins = 1+c.r.IntN(6), true
	c.logf("the next %d reads of %s fail", n.disk.flaky, n.name)
	if p := c.find(c.log.rec.Primary).proc; p != nil && p.m.Role() == core.Serving {
		c.issue(extra, p, opConstraints{kind: core.Read})
		c.issue(extra+1, p, opConstraints{kind: core.Write, part: true})
	}
}

// inSyncWith returns the other replicas that a primary can fetch from.
func (c *cluster) inSyncWith(p *proc) []*node {
	peers := p.m.State().Peers
	return slices.DeleteFunc(c.equalReplicas(p)[1:], func(n *node) bool {
		return !slices.ContainsFunc(peers, func(q core.PeerState) bool {
			return q.Node == n.name && q.InSync && q.Connected
		})
	})
}

// readFailed checks that a read failed only because no other replica could have served it.
func (c *cluster) readFailed(p *proc, o *op, err error) {
	for _, n := range c.inSyncWith(p) {
		able := slices.Contains(o.others, n) && p.conns[n.i].born < o.call && n.unread < o.call
		c.check("a read error is repaired", !able, "%s answers a read of block %d with %q, although %s is in sync",
			p.inc, o.off, err, n.name)
	}
}

// recover restores the original contents of all damaged blocks.
func (d *disk) recover() {
	for b, v := range d.was {
		d.now[b] = v
	}
	clear(d.was)
}

// isCorrupt reports whether a value is the result of corruption.
func (c *cluster) isCorrupt(v uint64) bool { return v>>63 == 1 && !c.taken[v] }

// acceptCorrupt accepts a corrupt value as data when every in-sync replica holds it, because the
// corruption is then undetectable. No disk may recover the original value afterwards, or it would
// differ from the others.
func (c *cluster) acceptCorrupt(b int64, v uint64) {
	c.taken[v] = true
	for _, n := range c.nodes {
		if n.disk.now[b] == v {
			delete(n.disk.was, b)
		}
	}
}

// corruptBlocks corrupts a few blocks on a node's disk that are intact on the other replicas.
func (c *cluster) corruptBlocks(n *node) {
	r := &c.log.rec
	if !r.InSync(n.name) || len(r.ISR) < 2 {
		return
	}
next:
	for range 1 + c.r.IntN(4) {
		b := c.hist.blocks[c.r.IntN(len(c.hist.blocks))]
		if len(n.disk.since[b]) > 0 {
			continue // it is in the cache
		}
		for _, m := range c.nodes {
			if m.disk.damaged(b) || c.isCorrupt(m.disk.now[b]) {
				continue next
			}
		}
		c.logf("block %d is corrupted on %s", b, n.name)
		c.rotten++
		n.disk.was[b] = n.disk.now[b]
		n.disk.now[b] = 1<<63 | 1<<30 | c.rotten // its checksum differs too
		if p := n.proc; p != nil && p.m.Role() == core.Serving && c.o.Sums && c.chance(0.5) {
			c.issue(extra, p, opConstraints{kind: core.Read, off: b * block, end: (b + 1) * block})
		} else if p := c.find(r.Primary).proc; p != nil && p.m.Role() == core.Serving && c.chance(0.5) {
			for i, kind := range []core.Kind{core.Write, core.Read, core.Write} {
				c.issue(extra+i, p, opConstraints{kind: kind, off: b * block, end: (b + 1) * block, part: true})
			}
		}
	}
}

// failDisk makes part of a disk fail for a while. A replica that has marked itself as failed stays
// so until its process is restarted.
func (c *cluster) failDisk(n *node, for_ time.Duration) {
	if n.disk.dying != nil {
		return
	}
	e := c.r.Int64N(c.size() / core.ExtentSize)
	y := &diskFault{off: e * core.ExtentSize, end: (e + 1 + c.r.Int64N(2)) * core.ExtentSize, reads: c.chance(0.7),
		writes: c.chance(0.5)}
	y.flushes = y.writes && c.chance(0.5) || !y.reads && !y.writes
	c.logf("the disk of %s fails for %v: %+v", n.name, for_, *y)
	n.disk.dying, n.failed, n.joins = y, true, true
	d := n.disk
	if p := n.proc; p != nil && p.m.Role() == core.Serving {
		for i := range 8 {
			c.issue(extra+i, p, opConstraints{kind: core.Read, off: y.off, end: y.end}) // several reads hit the fault at once
		}
	}
	c.after(for_, func() {
		d.dying = nil
		if c.now < c.o.Faults && c.chance(0.5) {
			n.kill()
			c.after(c.between(10*time.Millisecond, time.Second), n.start)
		}
	})
}

// extra is the first ID of the clients that issue operations at critical moments.
const extra = 10

// writeAllExtents writes to every extent of the volume at once.
func (c *cluster) writeAllExtents(p *proc) {
	c.logf("every extent is written to")
	for e := range c.o.Extents {
		c.issue(flood+int(e), p, opConstraints{kind: core.Write, off: e * core.ExtentSize, end: (e + 1) * core.ExtentSize})
	}
}

// flood is the first ID of the clients used by writeAllExtents, one per extent.
const flood = 1000

// image is a snapshot of a node's disks.
type image struct {
	disk *disk
	part metaFile
	undo []*undoLog
}

// takeSnapshot takes a snapshot of a running node.
func (n *node) takeSnapshot() {
	if !n.erased {
		n.c.logf("a disk snapshot of %s is taken", n.name)
		n.image = &image{n.disk.clone(), metaFile{cloneDurable(n.part.durable), slices.Clone(n.part.tail)},
			n.copySnapshots()}
	}
}

// rollBackDisk rolls a node back to its snapshot, provided that another in-sync replica has not
// been rolled back. That replica must stay in sync, because rolling back the last replica loses all
// later writes. Changes of the record that are in flight are checked too, because they may make
// this replica the last one.
func (c *cluster) rollBackDisk(n *node, for_ time.Duration) {
	other := func(r *core.Config) bool {
		return slices.ContainsFunc(r.ISR, func(m string) bool { return m != n.name && !c.find(m).back })
	}
	if n.image == nil || n.erased || !n.on || !other(&c.log.rec) || !c.log.holdsForPending(other) {
		return
	}
	// If all replicas stopped before the record received the age of a replica that had just
	// rejoined, a rollback of that replica is undetectable. DESIGN.md states this limit.
	if p := c.find(c.log.rec.Primary).proc; c.log.rec.InSync(n.name) && c.log.ages[n.name] == 0 &&
		(p == nil || p.m.Role() != core.Serving) {
		return
	}
	n.powerOff()
	c.logf("%s is rolled back to its snapshot", n.name)
	n.back = true
	n.rollBackSnapshots()
	n.disk, n.part, n.image = n.image.disk, n.image.part, nil
	n.disk.powerLost(c.r)
	n.part.powerLost(c.r)
	if c.log.ages[n.name] > n.part.durable.Age && c.chance(0.7) {
		c.startsAlone(n, for_)
	}
	c.after(for_, n.powerOn)
}

// oldDisk rolls a random node back to a snapshot that is a few seconds old.
func (c *cluster) oldDisk() {
	n := c.nodes[c.r.IntN(len(c.nodes))]
	c.after(c.between(0, 4*time.Second), n.takeSnapshot)
	c.after(c.between(5*time.Second, 9*time.Second), func() { c.rollBackDisk(n, c.between(0, time.Second)) })
}

// startsAlone keeps all other replicas down when a rolled-back replica restarts, for long enough
// that it could continue without them.
func (c *cluster) startsAlone(n *node, for_ time.Duration) {
	c.logf("no other replica is running when %s returns", n.name)
	for _, m := range c.nodes {
		if m != n {
			m.kill()
			c.after(for_+c.between(3*time.Second, 6*time.Second), m.start)
		}
	}
}

// breakOff interrupts a running resync by closing the stream or killing the process at one end. If
// the only in-sync replica is waiting for a joining replica to flush, breakOff may instead make the
// in-sync replica fail its own next flush.
func (c *cluster) breakOff(p *proc, k *conn, m *core.Message) {
	n := k.ends[1-k.side(p)].n
	if m.Type != core.MsgAsk || c.log.rec.InSync(n.name) || c.now >= c.o.Faults {
		return
	}
	if m.Kind == core.Flush && c.o.Dying && len(c.log.rec.ISR) == 1 && c.chance(c.o.Mean) {
		c.logf("the disk of %s fails while %s joins the in-sync set", p.n.name, n.name)
		n.slow, p.n.failed, p.n.joins, p.n.disk.dying = time.Second, true, true,
			&diskFault{end: 1 << 50, writes: c.chance(0.5), flushes: true}
		for i := range 4 {
			c.issue(extra+i, p, opConstraints{kind: []core.Kind{core.Write, core.Flush}[i%2]})
		}
		c.after(c.between(time.Millisecond, 2*time.Second), func() {
			n.slow, p.n.disk.dying = 0, nil
		})
		return
	}
	if m.Kind != core.Sum || !c.chance(c.o.Breaks) {
		return
	}
	what := c.r.IntN(4)
	c.after(c.between(0, 20*time.Millisecond), func() {
		if p.dead || !k.up[k.side(p)] {
			return
		}
		c.logf("the resync of %s by %s is interrupted", n.name, p.inc)
		switch what {
		case 0:
			n.kill()
			c.after(c.between(10*time.Millisecond, time.Second), n.start)
		case 1:
			p.n.kill()
			c.after(c.between(10*time.Millisecond, time.Second), p.n.start)
		default:
			k.close(p)
		}
	})
}

// verifier is the ID of the client that verifies the replicas.
const verifier = 99

// verify compares the replicas starting at block from, as `clusteradm volume verify` does. It works
// in ranges, and block by block where a range reports damage.
func (c *cluster) verify(from int64) {
	const unit = 64
	i, _ := slices.BinarySearch(c.hist.blocks, from)
	p := c.find(c.log.rec.Primary).proc
	if i == len(c.hist.blocks) || p == nil || p.m.Role() != core.Serving {
		return
	}
	at := c.hist.blocks[i] / unit * unit
	c.compared(p, at, unit, func(err error) {
		if !errors.Is(err, core.ErrMedium) {
			c.verify(at + unit)
			return
		}
		var one func(i int)
		one = func(i int) {
			if i == len(c.hist.blocks) || c.hist.blocks[i] >= at+unit {
				c.verify(at + unit)
				return
			}
			c.compared(p, c.hist.blocks[i], 1, func(error) { one(i + 1) })
		}
		one(i)
	})
}

func (c *cluster) compared(p *proc, off, n int64, then func(error)) {
	h := &c.hist
	h.next++
	c.submit(&op{id: h.next, kind: core.Verify, client: verifier, call: c.now, era: h.era, lease: p.m.State().Lease,
		off: off, n: n, then: then}, p)
}

// maybeCutPowerAfterRepair may cut the node's power right after a damaged block has been
// overwritten with its original contents.
func (c *cluster) maybeCutPowerAfterRepair(n *node, b int64, v uint64) {
	if was, bad := n.disk.was[b]; !bad || was != v || !c.o.Power || c.now >= c.o.Faults || !c.chance(0.5) {
		return
	}
	c.after(c.between(0, 5*time.Millisecond), func() {
		if n.on {
			n.powerOff()
			c.after(c.between(time.Second, 3*time.Second), n.powerOn)
		}
	})
}

// checkNoDamageSpread checks, for a write to the store, that a verification never overwrites good
// data with corrupt data.
func (c *cluster) checkNoDamageSpread(p *proc, b int64, v uint64) {
	if !c.isCorrupt(v) || c.isCorrupt(p.n.disk.now[b]) || !c.log.rec.InSync(p.n.name) {
		return
	}
	q := c.find(c.log.rec.Primary).proc
	if q == nil {
		return
	}
	has := 0
	for _, name := range c.log.rec.ISR {
		if c.find(name).disk.now[b] == v {
			has++
		}
	}
	if 2*has > len(c.log.rec.ISR) {
		return // a resync has already spread it to most replicas
	}
	compared := false
	for _, o := range q.ops {
		compared = compared || o.kind == core.Verify && o.has(b)
	}
	c.check("verification does not spread corruption", !compared,
		"block %d of %s was good, and is overwritten with corrupt data", b, p.n.name)
}
