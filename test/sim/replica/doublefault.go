package replica

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// pair configures a run in which a disk failure and a power loss coincide.
func (o *Options) pair() {
	o.Together, o.Dying, o.Power, o.Old, o.LostAnswers = true, true, true, false, 0.1
}

// doubleFault makes the disk of an in-sync replica fail, and cuts the power of the other nodes at
// its first error. Everything recovers soon, but the process with the failed disk is not restarted.
func (c *cluster) doubleFault() {
	c.after(c.between(time.Second, 4*time.Second), func() {
		if c.now >= c.o.Faults-4*time.Second {
			return
		}
		n := c.find(c.log.rec.ISR[c.r.IntN(len(c.log.rec.ISR))])
		if p := c.find(c.log.rec.Primary).proc; n.on && n.disk.dying == nil && p != nil {
			c.logf("the disk of %s fails, and then the other nodes lose power", n.name)
			n.failed, n.joins = true, true
			n.disk.dying = &diskFault{end: c.size(), writes: true, flushes: c.chance(0.3),
				first: func() { c.powerBeside(n) }}
			c.issue(extra, p, opConstraints{kind: core.Write, end: c.size()})
		}
		c.doubleFault()
	})
}

// powerBeside briefly cuts the power of all nodes except n.
func (c *cluster) powerBeside(n *node) {
	d := n.disk
	c.after(c.between(0, time.Millisecond), func() {
		for _, o := range c.nodes {
			if o != n && o.on {
				o.powerOff()
				c.after(c.between(100*time.Millisecond, 3*time.Second), o.powerOn)
			}
		}
	})
	c.after(c.between(0, 3*time.Second), func() { d.dying = nil })
}
