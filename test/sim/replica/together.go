package replica

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// pair makes a run one in which a disk and the power fail together.
func (o *Options) pair() {
	o.Together, o.Dying, o.Power, o.Old, o.LostAnswers = true, true, true, false, 0.1
}

// together: the disk of an in-sync copy begins to fail, and at its first error the machines with the
// other copies lose power. Everything is back soon, but no process of a disk that failed starts anew.
func (c *cluster) together() {
	c.after(c.between(time.Second, 4*time.Second), func() {
		if c.now >= c.o.Faults-4*time.Second {
			return
		}
		n := c.find(c.log.rec.ISR[c.r.IntN(len(c.log.rec.ISR))])
		if p := c.find(c.log.rec.Primary).proc; n.on && n.disk.dying == nil && p != nil {
			c.say("the disk of %s fails, and then the power of the others", n.name)
			n.failed, n.joins = true, true
			n.disk.dying = &dying{end: c.size(), writes: true, flushes: c.chance(0.3), first: func() { c.powerBeside(n) }}
			c.issue(extra, p, wish{kind: core.Write, end: c.size()})
		}
		c.together()
	})
}

// powerBeside takes the power of all machines but one, for a moment.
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
