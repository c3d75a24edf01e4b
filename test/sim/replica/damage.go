package replica

import (
	"errors"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// What disks do to what they hold: blocks change by themselves, ranges cannot be read or
// written any more, and a whole machine is put back to an earlier moment.

// dying is what a disk no longer does.
type dying struct {
	off, end               int64 // bytes in which reads and writes fail
	reads, writes, flushes bool
	first                  func() // is called at the first failure; nil: nobody wants to know
}

// fails tells whether a disk refuses an operation.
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

// flakes lets the next few reads of a disk fail with an error that core has no name for.
func (c *cluster) flakes(n *node) {
	n.disk.flaky, n.joins = 1+c.r.IntN(6), true
	c.say("the next %d reads of %s fail", n.disk.flaky, n.name)
	if p := c.find(c.log.rec.Primary).proc; p != nil && p.m.State().Role == core.Serving {
		c.issue(extra, p, wish{kind: core.Read})
		c.issue(extra+1, p, wish{kind: core.Write, part: true})
	}
}

// inSyncWith returns the other replicas that a primary can fetch from.
func (c *cluster) inSyncWith(p *proc) []*node {
	peers := p.m.State().Peers
	return slices.DeleteFunc(c.standing(p)[1:], func(n *node) bool {
		return !slices.ContainsFunc(peers, func(q core.PeerState) bool { return q.Node == n.name && q.InSync && q.Connected })
	})
}

// readFailed checks that a read failed only because no other replica could have served it.
func (c *cluster) readFailed(p *proc, o *op, err error) {
	for _, n := range c.inSyncWith(p) {
		able := slices.Contains(o.others, n) && p.conns[n.i].born < o.call && n.unread < o.call
		c.hold("a read error is repaired", !able, "%s answers a read of block %d with %q, although %s is in sync", p.inc, o.off, err, n.name)
	}
}

// recover lets a disk read after all what was damaged.
func (d *disk) recover() {
	for b, v := range d.was {
		d.now[b] = v
	}
	clear(d.was)
}

// rot tells whether a content came from damage.
func (c *cluster) rot(v uint64) bool { return v>>63 == 1 && !c.taken[v] }

// take makes data of damage that every in-sync copy holds: nobody is left who could tell.
// No disk reads after all what was there before, or it would differ from the others.
func (c *cluster) take(b int64, v uint64) {
	c.taken[v] = true
	for _, n := range c.nodes {
		if n.disk.now[b] == v {
			delete(n.disk.was, b)
		}
	}
}

// rots changes blocks on a machine's disk, of which other copies are good.
func (c *cluster) rots(n *node) {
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
			if m.disk.damaged(b) || c.rot(m.disk.now[b]) {
				continue next
			}
		}
		c.say("block %d rots on %s", b, n.name)
		c.rotten++
		n.disk.was[b] = n.disk.now[b]
		n.disk.now[b] = 1<<63 | 1<<30 | c.rotten // also its sum is another
		if p := n.proc; p != nil && p.m.State().Role == core.Serving && c.o.Sums && c.chance(0.5) {
			c.issue(extra, p, wish{kind: core.Read, off: b * block, end: (b + 1) * block})
		} else if p := c.find(r.Primary).proc; p != nil && p.m.State().Role == core.Serving && c.chance(0.5) {
			for i, kind := range []core.Kind{core.Write, core.Read, core.Write} {
				c.issue(extra+i, p, wish{kind: kind, off: b * block, end: (b + 1) * block, part: true})
			}
		}
	}
}

// dies lets a part of a disk fail for a while. Whoever has given its copy up stays so
// until its process is started anew.
func (c *cluster) dies(n *node, for_ time.Duration) {
	if n.disk.dying != nil {
		return
	}
	e := c.r.Int64N(c.size() / core.ExtentSize)
	y := &dying{off: e * core.ExtentSize, end: (e + 1 + c.r.Int64N(2)) * core.ExtentSize, reads: c.chance(0.7), writes: c.chance(0.5)}
	y.flushes = y.writes && c.chance(0.5) || !y.reads && !y.writes
	c.say("the disk of %s fails for %v: %+v", n.name, for_, *y)
	n.disk.dying, n.failed, n.joins = y, true, true
	d := n.disk
	if p := n.proc; p != nil && p.m.State().Role == core.Serving {
		for i := range 8 {
			c.issue(extra+i, p, wish{kind: core.Read, off: y.off, end: y.end}) // what notices it together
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

// extra is the first of the clients that come at a bad moment.
const extra = 10

// floods writes to every extent of the volume at once.
func (c *cluster) floods(p *proc) {
	c.say("every extent is written to")
	for e := range c.o.Extents {
		c.issue(flood+int(e), p, wish{kind: core.Write, off: e * core.ExtentSize, end: (e + 1) * core.ExtentSize})
	}
}

// flood is the first of the clients that do it, one an extent.
const flood = 1000

// image is a machine's disks as they were.
type image struct {
	disk *disk
	part part
}

// keep takes an image of a machine that runs.
func (n *node) keep() {
	if !n.erased {
		n.c.say("an image is taken of %s", n.name)
		n.image = &image{n.disk.clone(), part{cloneDurable(n.part.durable), slices.Clone(n.part.tail)}}
	}
}

// goesBack puts a machine back to its image, while another copy is good that never was. It
// has to stay in sync: when the last copy goes back, nobody has what was written since. A
// change of the record that is on its way may make this copy the last one.
func (c *cluster) goesBack(n *node, for_ time.Duration) {
	other := func(r *core.Config) bool {
		return slices.ContainsFunc(r.ISR, func(m string) bool { return m != n.name && !c.find(m).back })
	}
	if n.image == nil || n.erased || !n.on || !other(&c.log.rec) || !c.log.coming(other) {
		return
	}
	// If all members ended before the record got the age of a replica that had just rejoined, nothing
	// can recognize an older state of it. DESIGN.md states this limit.
	if p := c.find(c.log.rec.Primary).proc; c.log.rec.InSync(n.name) && c.log.ages[n.name] == 0 && (p == nil || p.m.State().Role != core.Serving) {
		return
	}
	n.powerOff()
	c.say("%s is put back to its image", n.name)
	n.back = true
	n.disk, n.part, n.image = n.image.disk, n.image.part, nil
	n.disk.powerLost(c.r)
	n.part.powerLost(c.r)
	if c.log.ages[n.name] > n.part.durable.Age && c.chance(0.7) {
		c.startsAlone(n, for_)
	}
	c.after(for_, n.powerOn)
}

// oldDisk puts some machine back to an image that is a few seconds old.
func (c *cluster) oldDisk() {
	n := c.nodes[c.r.IntN(len(c.nodes))]
	c.after(c.between(0, 4*time.Second), n.keep)
	c.after(c.between(5*time.Second, 9*time.Second), func() { c.goesBack(n, c.between(0, time.Second)) })
}

// startsAlone has no other copy there when one comes back that was put back, long enough for
// it to go on without them.
func (c *cluster) startsAlone(n *node, for_ time.Duration) {
	c.say("no other copy is there when %s comes back", n.name)
	for _, m := range c.nodes {
		if m != n {
			m.kill()
			c.after(for_+c.between(3*time.Second, 6*time.Second), m.start)
		}
	}
}

// breakOff ends a resync while it runs: the stream, or the process at one of its ends. And
// where the only in-sync copy waits for another one to flush, it fails the next flush itself.
func (c *cluster) breakOff(p *proc, k *conn, m *core.Message) {
	n := k.ends[1-k.side(p)].n
	if m.Type != core.MsgAsk || c.log.rec.InSync(n.name) || c.now >= c.o.Faults {
		return
	}
	if m.Kind == core.Flush && c.o.Dying && len(c.log.rec.ISR) == 1 && c.chance(c.o.Mean) {
		c.say("the disk of %s fails while %s is counted in", p.n.name, n.name)
		n.slow, p.n.failed, p.n.joins, p.n.disk.dying = time.Second, true, true, &dying{end: 1 << 50, writes: c.chance(0.5), flushes: true}
		for i := range 4 {
			c.issue(extra+i, p, wish{kind: []core.Kind{core.Write, core.Flush}[i%2]})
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
		c.say("the resync of %s by %s is broken off", n.name, p.inc)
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

// verifier is the client that compares copies.
const verifier = 99

// verify compares the copies from a block on, as `clusteradm volume verify` does: in
// ranges, and block by block where a range tells of damage.
func (c *cluster) verify(from int64) {
	const unit = 64
	i, _ := slices.BinarySearch(c.hist.blocks, from)
	p := c.find(c.log.rec.Primary).proc
	if i == len(c.hist.blocks) || p == nil || p.m.State().Role != core.Serving {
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
	c.submit(&op{id: h.next, kind: core.Verify, client: verifier, call: c.now, era: h.era, lease: p.m.State().Lease, off: off, n: n, then: then}, p)
}

// mends notes that a damaged block is overwritten with what it held before. The power may
// go right behind it.
func (c *cluster) mends(n *node, b int64, v uint64) {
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

// spreads looks at a write to the store: comparing copies must not put damage over what is good.
func (c *cluster) spreads(p *proc, b int64, v uint64) {
	if !c.rot(v) || c.rot(p.n.disk.now[b]) || !c.log.rec.InSync(p.n.name) {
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
		return // it came to most copies by a resync
	}
	compared := false
	for _, o := range q.ops {
		compared = compared || o.kind == core.Verify && o.has(b)
	}
	c.hold("comparing spreads no damage", !compared, "block %d of %s was good, and is overwritten with what came from damage", b, p.n.name)
}
