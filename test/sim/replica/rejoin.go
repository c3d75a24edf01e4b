package replica

import (
	"time"
)

// rejoin configures a run in which a disk is rolled back right after an empty replica has joined
// the in-sync set.
func (o *Options) rejoin() {
	o.Rejoin, o.Nodes, o.Old, o.Dying, o.Rot, o.Power = true, 2, false, false, false, false
}

// oldDisks takes a snapshot of every node and rolls one back, so that it has to rejoin.
func (c *cluster) oldDisks() {
	for _, n := range c.nodes {
		c.after(c.between(0, 500*time.Millisecond), n.takeSnapshot)
	}
	c.after(c.between(3*time.Second, 5*time.Second), func() {
		// A rollback to just before the record's last update of the ages is undetectable
		// (DESIGN.md).
		if n := c.nodes[c.r.IntN(len(c.nodes))]; n.image != nil && c.log.ages[n.name] > n.image.part.durable.Age {
			c.rollBackDisk(n, 0)
		}
	})
}

// rejoined rolls the primary back to its snapshot before n learns that it is in sync again.
func (c *cluster) rejoined(n, primary *node) {
	c.after(0, func() {
		if c.now < c.o.Faults-time.Second {
			c.restart(n)
			c.rollBackDisk(primary, c.between(0, time.Second))
		}
	})
}
