package replica

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// This file simulates flushes that fail late. Such a flush hangs while writes continue, terms end
// and processes die, and then the data that it should have made durable is lost. The sync of a FUA
// write can fail in the same way.

// lateFlush is a pending failure that hits the next flush of a disk.
type lateFlush struct {
	err   error
	until time.Duration // flushes hang until this time
	fua   bool          // FUA writes hang too; otherwise they bypass the cache
	then  func()        // if not nil, called when the first flush fails
}

var (
	errUnflushed = fmt.Errorf("%w: %w", core.ErrUnflushed, errMedium)
	errFullFlush = fmt.Errorf("%w: %w", core.ErrUnflushed, core.ErrNoSpace)
)

// delay configures a run in which flushes fail late. It disables the other faults that invalidate a
// replica, because acknowledged writes are lost when no good replica is left.
func (o *Options) delay() {
	o.Late, o.Dying, o.Old = true, false, false
	if o.Seed%3 != 1 {
		// Avoid evictions from the activity log, whose own flushes would detect every failure.
		o.Extents, o.Active, o.Slot = 3, 8, 1<<20
	}
}

// lateFlushes occasionally makes a flush fail, on one disk at a time.
func (c *cluster) lateFlushes() {
	c.after(c.between(300*time.Millisecond, 2*time.Second), func() {
		if c.now >= c.o.Faults-2*time.Second {
			return
		}
		p := c.find(c.log.rec.Primary).proc
		busy := slices.ContainsFunc(c.nodes, func(n *node) bool { return n.disk.late != nil || n.failed || n.lacks })
		if !busy && p != nil && p.m.Role() == core.Serving {
			c.failsLate(p)
		}
		c.lateFlushes()
	})
}

// failsLate makes a flush hang and then fail, on the primary or on another replica.
func (c *cluster) failsLate(p *proc) {
	n := p.n
	if c.chance(0.3) {
		n = c.nodes[c.r.IntN(len(c.nodes))]
	}
	if n.proc == nil {
		return
	}
	hang, w := c.between(time.Second, 6*time.Second), opConstraints{kind: core.Flush}
	if c.chance(0.3) {
		// fails before a flush can report it too
		hang, w = c.between(0, 5*time.Millisecond), opConstraints{kind: core.Write, fua: true}
	}
	hang = min(hang, c.o.Faults-time.Second-c.now)
	l := &lateFlush{err: errUnflushed, until: c.now + hang, fua: w.fua || c.chance(0.2)}
	if c.chance(0.2) {
		l.err = errFullFlush
	}
	c.logf("flushes of %s hang for %v, and then: %v", n.name, hang, l.err)
	n.disk.late, n.joins = l, true
	c.issue(extra, p, opConstraints{kind: core.Write}) // something to lose
	c.issue(extra+1, p, w)

	// Add a second fault. Otherwise the replica is removed from the in-sync set immediately,
	// regardless of what it knows about its own state.
	switch k := c.r.IntN(8); {
	case k == 0:
		c.after(c.between(0, hang/4), func() { c.isolate(n, hang+c.between(0, time.Second)) })
	case k == 1:
		c.after(c.between(0, hang), func() { c.restart(n) })
	case k == 2: // only the random faults
	case k == 3 || w.fua:
		l.then = func() { c.othersDie(n) }
	default:
		c.after(c.between(time.Millisecond, 100*time.Millisecond), func() { c.allStill(n, l.until-c.now) })
	}
}

// isolate disconnects all nodes from the Raft log, and n from all other nodes, so that terms end
// while the record stays unchanged. n is the first to reconnect.
func (c *cluster) isolate(n *node, for_ time.Duration) {
	c.logf("no node can reach the Raft log or %s for %v", n.name, for_)
	for _, m := range c.nodes {
		m.raft, c.cut[[2]int{n.i, m.i}], c.cut[[2]int{m.i, n.i}] = false, true, true
		back := for_
		if m != n {
			back += c.between(0, time.Second)
		}
		c.after(back, func() { c.joinRaft(m) })
		c.after(for_, func() { delete(c.cut, [2]int{n.i, m.i}); delete(c.cut, [2]int{m.i, n.i}) })
	}
}

// allStill pauses every worker, so that a lease expires while no replica can take over. n resumes
// shortly before or after for_ has passed, and the others later.
func (c *cluster) allStill(n *node, for_ time.Duration) {
	for_ = max(0, for_)
	c.pauseNode(n, max(0, for_-c.between(-100*time.Millisecond, 400*time.Millisecond)), false)
	for _, m := range c.nodes {
		if m != n {
			c.pauseNode(m, for_+c.between(0, time.Second), false)
		}
	}
}

// othersDie kills the processes of all other nodes, and that of n a moment later. n is the first to
// restart.
func (c *cluster) othersDie(n *node) {
	for _, m := range c.nodes {
		if m != n {
			m.kill()
			c.after(c.between(300*time.Millisecond, 3*time.Second), m.start)
		}
	}
	c.after(c.between(5*time.Millisecond, 100*time.Millisecond), func() { c.restart(n) })
}

// restart replaces a node's worker process.
func (c *cluster) restart(n *node) {
	if c.now < c.o.Faults {
		n.kill()
		c.after(c.between(10*time.Millisecond, 300*time.Millisecond), n.start)
	}
}

// hangs reports whether an Action that flushes must stay in the kernel until its failure is due. If
// so, it schedules again for that time.
func (p *proc) hangs(a *core.Action, again func()) bool {
	c, l := p.n.c, p.n.disk.late
	if !l.meets(a) || c.now >= l.until {
		return false
	}
	c.after(l.until-c.now+c.between(0, time.Millisecond), again)
	return true
}

// meets reports whether the failure affects an Action.
func (l *lateFlush) meets(a *core.Action) bool {
	return l != nil && (a.Kind == core.Flush || l.fua && a.Flags&core.FUA != 0)
}

// flushError returns the error for an Action when a flush fails or has failed. As in block/file,
// the error lasts for the life of the process and also applies to writes.
func (p *proc) flushError(a *core.Action) error {
	n, c := p.n, p.n.c
	if l := n.disk.late; p.lossy == nil && l.meets(a) {
		c.logf("a flush of %s fails", p.inc)
		p.lossy, n.failed = l.err, true
		if l.then != nil {
			c.after(0, l.then)
			l.then = nil
		}
		if c.chance(0.7) {
			c.after(c.between(100*time.Millisecond, 3*time.Second), func() {
				if !p.dead {
					c.restart(n) // as the status command advises
				}
			})
		}
	}
	if a.Kind == core.Read || a.Kind == core.Sum || a.Kind == core.Grow || a.Kind == core.Holes ||
		a.Kind == core.Snap || a.Kind == core.DiscardSnaps {
		return nil
	}
	return p.lossy
}

// dropCacheAfterError drops the cache once a replica has received the error. No replica could
// detect an earlier loss.
func (p *proc) dropCacheAfterError(err error) {
	if p.n.disk.late != nil && errors.Is(err, core.ErrUnflushed) {
		p.n.c.dropUnflushed(p.n)
	}
}

// dropUnflushed discards the unflushed writes of a disk. If no other replica is in sync or about to
// be, the failed flush is the client's only notification, and a new era begins.
func (c *cluster) dropUnflushed(n *node) {
	n.disk.late = nil
	only := func(r *core.Config) bool { return slices.Equal(r.ISR, []string{n.name}) }
	if p := n.proc; p != nil && p.m.Role() == core.Serving && only(&c.log.rec) && c.log.holdsForPending(only) {
		defer c.hist.powerLost(p)
	}
	had := maps.Clone(n.disk.now)
	n.disk.powerLost(c.r)
	for _, b := range slices.Sorted(maps.Keys(had)) {
		if n.disk.now[b] != had[b] {
			c.logf("block %d of %s reverts from %d to %d", b, n.name, had[b], n.disk.now[b])
			c.seen["a block that a failed flush lost"]++
			n.forgot[b], n.lacks = c.now, true
		}
	}
}

// knowsBlockLost reports whether the replica has lost block b after the time since and knows that
// it is suspect. Its report is then on the way to the primary.
func (n *node) knowsBlockLost(b int64, since time.Duration) bool {
	return n.forgot[b] > since && n.proc != nil && n.proc.m.State().Suspect
}
