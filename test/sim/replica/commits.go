package replica

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// This file simulates databases, which follow each write with a flush, and power cuts right after a
// flush has been acknowledged.

// committerID is the number of the first client that commits.
const committerID = 1 << 20

// commit configures a run with committers. With one committer, most flushes are not replicated. With
// several, flushes are shared.
func (o *Options) commit() {
	o.Committers, o.Think, o.Power, o.Format = 1+3*int(o.Seed/2%2), time.Second, true, core.FormatWithLargeLogs
	o.Old, o.Dying = false, false // a power cut on all nodes would leave no good replica
	o.Pauses = o.Confirm
}

// commitLoop runs rounds in which every committer writes and then flushes.
func (c *cluster) commitLoop() {
	c.after(c.between(5*time.Millisecond, time.Duration(c.o.Committers)*100*time.Millisecond), func() {
		if c.now >= c.stop {
			return
		}
		for i := range c.o.Committers {
			flush := func() { c.issue(committerID+i, nil, opConstraints{kind: core.Flush, next: c.afterFlush}) }
			c.after(c.between(0, 3*time.Millisecond), func() {
				c.issue(committerID+i, nil, opConstraints{kind: core.Write, next: flush})
			})
		}
		c.commitLoop()
	})
}

// afterFlush sometimes injects a fault right after a flush has been acknowledged.
func (c *cluster) afterFlush() {
	switch {
	case c.now >= c.o.Faults:
	case c.chance(0.01):
		c.cutAllPower()
	case c.o.Pauses && c.now < c.o.Faults-pauseForTakeover && c.chance(0.02):
		c.pausePrimary()
	}
}

// pauseForTakeover is a pause that is long enough for another replica to take over.
const pauseForTakeover = 3500 * time.Millisecond

// pausePrimary pauses the primary's machine. The hosts avoid its path until just before it resumes. One
// of them then writes through the successor, and sends its flush to the old primary.
func (c *cluster) pausePrimary() {
	old := c.find(c.log.rec.Primary).proc
	if old == nil || old.stopped {
		return
	}
	c.pauseNode(old.n, pauseForTakeover, true)
	old.avoided = true
	c.after(pauseForTakeover-5*time.Millisecond, func() {
		c.issue(extra, nil, opConstraints{kind: core.Write, next: func() { c.issue(extra, old, opConstraints{kind: core.Flush}) }})
		old.avoided = false
	})
}

// cutAllPower cuts the power of all nodes at once.
func (c *cluster) cutAllPower() {
	c.seen["a power cut right after a flush"]++
	for _, n := range c.nodes {
		if n.on {
			n.powerOff()
			c.after(c.between(100*time.Millisecond, time.Second), n.powerOn)
		}
	}
}

// countFlush records how the primary has responded to a flush that was just submitted.
func (c *cluster) countFlush(o *op) {
	if o.kind == core.Flush && o.done {
		c.seen["a flush that was not replicated"]++
	}
}

// checkDeposedFlush checks a flush that a former primary has acknowledged. The host does not know that
// another primary exists, so the flush must cover the writes of that primary too.
func (c *cluster) checkDeposedFlush(p *proc, flush *op) {
	primary := c.find(c.log.rec.Primary)
	cached := func(w *op) bool {
		end, acked := c.hist.ends[w]
		return acked && end < flush.call && w.call > p.served && w.call > primary.lostPower &&
			primary.disk.now[w.off] == w.val && primary.disk.loose(w.off, end)
	}
	c.check("a former primary acknowledges no flush", !slices.ContainsFunc(c.hist.writes, cached),
		"%s answers a flush of %v, but %s has an acknowledged write in its cache", p.inc, flush.call, primary.name)
}

// scaleLog configures a run in which workers restart with different sizes of the activity log, some of
// which need larger extents.
func (o *Options) scaleLog() {
	o.ScaledLog, o.Format, o.Extents, o.Slot = true, core.FormatWithLargeLogs, 72, 1<<20
	o.Stops, o.Old, o.Dying = true, false, false
}

// withLogSize returns o with a randomly chosen size of the activity log.
func (c *cluster) withLogSize(o core.Options) core.Options {
	if c.o.ScaledLog {
		o = o.WithLogSize([]int64{16, 40, 200}[c.r.IntN(3)] * core.ExtentSize)
		o.ScaleAbove = 24
	}
	return o
}

// checkExtentSize checks that an update that changes the size of the extents covers the old log.
func (p *proc) checkExtentSize(update *core.Persist) {
	c := p.n.c
	if !c.o.ScaledLog || len(update.Add) == 0 {
		return
	}
	d := p.n.part.read()
	if d.ExtentShift == update.ExtentShift {
		return
	}
	for _, id := range d.Active {
		for unit := id << d.ExtentShift; unit < (id+1)<<d.ExtentShift; unit++ {
			c.check("scaled extents cover the old ones", slices.Contains(update.Add, unit>>update.ExtentShift),
				"%s loses the extent %d", p.inc, id)
		}
	}
}
