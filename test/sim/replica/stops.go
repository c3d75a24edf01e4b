package replica

import (
	"slices"
	"time"
)

// This file simulates clean shutdowns, which empty the activity log.

// stops configures a run with clean shutdowns, and with a log that is large enough to grow ahead of
// the writes.
func (o *Options) stops() {
	o.Stops, o.Power, o.Old, o.Dying = true, true, false, false
	o.Extents, o.Active, o.MaxActive, o.Slot = 72, 36, 42, 1<<20
}

// cleanStops shuts a worker down from time to time. It prefers the worst moments: while the worker
// updates its metadata, and while it may have lost writes.
func (c *cluster) cleanStops() {
	c.after(c.between(time.Millisecond, 5*time.Millisecond), func() {
		if c.now >= c.o.Faults {
			return
		}
		for _, n := range c.nodes {
			if p := n.proc; p != nil && c.chance(p.stopChance()) && n.stop() {
				c.after(c.between(10*time.Millisecond, time.Second), n.start)
			}
		}
		c.cleanStops()
	})
}

func (p *proc) stopChance() float64 {
	switch {
	case len(p.persists) > 0 && p.persists[0].Persist.Config != nil:
		return 0.1
	case p.m.State().Suspect:
		return 0.01
	}
	return 0.0005
}

// stop shuts the worker down as replica.Volume.Close does, and reports whether it could. Updates of
// the metadata that are still queued are discarded.
func (n *node) stop() bool {
	p := n.proc
	if p.stopped || p.lossy != nil || slices.ContainsFunc(n.flight, func(f *io) bool { return !f.gone }) {
		return false
	}
	n.c.logf("%s shuts down", p.inc)
	n.c.seen["a worker shuts down cleanly"]++
	n.disk.flushed(n.disk.mark())
	last := p.m.Last()
	p.persists = nil
	n.kill()
	n.part.write(last)
	n.part.durable.Clean = true
	return true
}
