package replica

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// logical returns what a read of a block would return: the primary's data or, if that is damaged,
// the data of another in-sync replica.
func (c *cluster) logical(b int64) uint64 {
	r := &c.log.rec
	p := c.find(r.Primary)
	bad := func(n *node) bool { return n.disk.damaged(b) || !c.o.Sums && c.isCorrupt(n.disk.now[b]) }
	for _, name := range r.ISR {
		if n := c.find(name); bad(p) && !bad(n) {
			return n.disk.now[b]
		}
	}
	return p.disk.now[b]
}

// equalReplicas returns the nodes whose replicas the primary considers equal. They are in the
// record's in-sync set, and the primary has not dropped them since they joined it.
func (c *cluster) equalReplicas(p *proc) []*node {
	out := []*node{p.n}
	for _, name := range c.log.rec.ISR {
		n := c.find(name)
		k := p.conns[n.i]
		if n != p.n && k != nil && k.up[0] && k.up[1] && k.born <= max(p.served, c.log.since[name]) {
			out = append(out, n)
		}
	}
	return out
}

// compare checks that all in-sync replicas are equal in every block that is not being written.
func (c *cluster) compare() {
	r := &c.log.rec
	p := c.find(r.Primary).proc
	if p == nil || p.inc != r.Incarnation || p.m.Role() != core.Serving {
		return
	}
	busy := map[int64]bool{}
	for _, o := range p.ops {
		for b := o.off; b < o.off+o.n && o.kind != core.Read; b++ {
			busy[b] = true
		}
	}
	all, equal := c.equalReplicas(p), 0
	defer func() { c.seen["in-sync replicas are equal"] += equal }()
	for _, b := range c.hist.blocks {
		var first *node
		for _, n := range all {
			switch {
			case busy[b] || n.disk.damaged(b) || !c.o.Sums && (c.isCorrupt(n.disk.now[b]) || c.taken[n.disk.now[b]]):
			case n != p.n && n.knowsBlockLost(b, max(p.served, c.log.since[n.name])):
			case first == nil:
				first = n
			case n.disk.now[b] == first.disk.now[b]:
				equal++
			default:
				c.check("in-sync replicas are equal", false,
					"block %d: %s holds %d, %s %d", b, first.name, first.disk.now[b], n.name, n.disk.now[b])
			}
		}
	}
}

// compareLoop compares the replicas periodically.
func (c *cluster) compareLoop() {
	c.after(c.between(50*time.Millisecond, 500*time.Millisecond), func() {
		c.compare()
		c.compareLoop()
	})
}

// checkDurable checks the disk caches when a flush or a FUA write is acknowledged.
func (c *cluster) checkDurable(p *proc, o *op, blocks []int64) {
	r := &c.log.rec
	if r.Primary != p.n.name || r.Incarnation != p.inc {
		if o.kind == core.Flush {
			c.checkDeposedFlush(p, o)
		}
		return
	}
	before := o.call
	if o.fua {
		before = c.now + 1
	}
	for _, name := range r.ISR {
		n := c.find(name)
		cached := slices.IndexFunc(blocks, func(b int64) bool { return n.disk.loose(b, before) })
		c.check("flushed writes are durable on every in-sync replica", n.lostPower > o.call || cached < 0,
			"%s answers %s of %v; block %d of %s is still in a cache", p.inc, kinds[o.kind], o.call, blocks[max(cached, 0)], name)
	}
}

var kinds = map[core.Kind]string{core.Write: "a write with FUA", core.Flush: "a flush"}

// checkAllAnswered checks that no operation issued before since is still outstanding. It runs some
// time after the last fault.
func (c *cluster) checkAllAnswered(since time.Duration) {
	for _, n := range c.nodes {
		if n.proc == nil {
			continue
		}
		for _, o := range n.proc.ops {
			if o.call < since {
				c.logf("%s %s", n.name, n.proc.m.Debug())
			}
			c.check("every operation is answered", o.call >= since, "an operation (%d) of %v on block %d hangs at %s",
				o.kind, o.call, o.off, n.proc.inc)
		}
	}
}
