package replica

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// This file simulates a disk that stays slow while other faults come and go, and workers that restart
// with leases of different durations.

// slowRecovery is the extra time in which a slow replica proves that it is fast, or a resync ends its pause.
const slowRecovery = 30 * time.Second

// slowDown configures a run with a slow disk and mixed profiles.
func (o *Options) slowDown() {
	o.Slow, o.Format, o.Faults, o.Calm = true, core.FormatWithLatencies, 30*time.Second, true
}

// profile returns o with the lease of a randomly chosen profile.
func (c *cluster) profile(o core.Options) core.Options {
	if c.o.Slow && c.chance(0.7) {
		return o.WithLease(4 * time.Second)
	}
	return o
}

// diskDelay returns the time that the slow disk adds to an operation on n.
func (c *cluster) diskDelay(n *node) time.Duration {
	if !c.o.Slow || c.now >= c.o.Faults || n.i != int(c.o.Seed/8)%c.o.Nodes {
		return 0
	}
	if p := c.find(c.log.rec.Primary).proc; p != nil && len(p.m.State().SlowDisks) > 0 && !c.log.rec.InSync(n.name) {
		c.seen["I/O on a slow disk outside the in-sync set"]++
	}
	return c.between(150*time.Millisecond, 300*time.Millisecond)
}
