package replica

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// A flush that fails late: it hangs while writes go on, terms end and processes die, and then
// what it was to make durable is gone. The sync of a write with FUA is such a flush, too.

// lateFlush is a failure that a disk has in store for whoever flushes it.
type lateFlush struct {
	err   error
	until time.Duration // flushes hang so long
	fua   bool          // so do writes with FUA; else they go past the cache
	then  func()        // is called when the first flush fails; nil: nobody wants to know
}

var (
	errUnflushed = fmt.Errorf("%w: %w", core.ErrUnflushed, errMedium)
	errFullFlush = fmt.Errorf("%w: %w", core.ErrUnflushed, core.ErrNoSpace)
)

// delay makes a run one in which flushes fail late. No other fault takes a copy's word away
// meanwhile: when no good one is left, nobody has what was acknowledged.
func (o *Options) delay() {
	o.Late, o.Dying, o.Old = true, false, false
	if o.Seed%3 != 1 {
		// Extents that leave the activity log have a flush of their own, which would tell of each failure.
		o.Extents, o.Active, o.Slot = 3, 8, 1<<20
	}
}

// lateFlushes lets a flush fail now and then, on one disk at a time.
func (c *cluster) lateFlushes() {
	c.after(c.between(300*time.Millisecond, 2*time.Second), func() {
		if c.now >= c.o.Faults-2*time.Second {
			return
		}
		p := c.find(c.log.rec.Primary).proc
		busy := slices.ContainsFunc(c.nodes, func(n *node) bool { return n.disk.late != nil || n.failed || n.lacks })
		if !busy && p != nil && p.m.State().Role == core.Serving {
			c.failsLate(p)
		}
		c.lateFlushes()
	})
}

// failsLate has a flush of the primary's store, or of another one, hang and fail.
func (c *cluster) failsLate(p *proc) {
	n := p.n
	if c.chance(0.3) {
		n = c.nodes[c.r.IntN(len(c.nodes))]
	}
	if n.proc == nil {
		return
	}
	hang, w := c.between(time.Second, 6*time.Second), wish{kind: core.Flush}
	if c.chance(0.3) {
		hang, w = c.between(0, 5*time.Millisecond), wish{kind: core.Write, fua: true} // before a flush can tell, too
	}
	hang = min(hang, c.o.Faults-time.Second-c.now)
	l := &lateFlush{err: errUnflushed, until: c.now + hang, fua: w.fua || c.chance(0.2)}
	if c.chance(0.2) {
		l.err = errFullFlush
	}
	c.say("flushes of %s hang for %v, and then: %v", n.name, hang, l.err)
	n.disk.late, n.joins = l, true
	c.issue(extra, p, wish{kind: core.Write}) // something to lose
	c.issue(extra+1, p, w)

	// Where all else is well the copy is put out of the in-sync set at once, whatever it knows of itself.
	switch k := c.r.IntN(8); {
	case k == 0:
		c.after(c.between(0, hang/4), func() { c.apart(n, hang+c.between(0, time.Second)) })
	case k == 1:
		c.after(c.between(0, hang), func() { c.restart(n) })
	case k == 2: // chance alone
	case k == 3 || w.fua:
		l.then = func() { c.othersDie(n) }
	default:
		c.after(c.between(time.Millisecond, 100*time.Millisecond), func() { c.allStill(n, l.until-c.now) })
	}
}

// apart has nobody reach the log, and a member none of the others: terms end, and the record stays.
// That member is the first to be back.
func (c *cluster) apart(n *node, for_ time.Duration) {
	c.say("nobody reaches the log or %s for %v", n.name, for_)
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

// allStill stops every worker: a lease ends, and nobody is there to make use of it. One member goes
// on about when the time is over, the others later.
func (c *cluster) allStill(n *node, for_ time.Duration) {
	for_ = max(0, for_)
	c.still(n, max(0, for_-c.between(-100*time.Millisecond, 400*time.Millisecond)), false)
	for _, m := range c.nodes {
		if m != n {
			c.still(m, for_+c.between(0, time.Second), false)
		}
	}
}

// othersDie ends every process but that of one member, and that one a moment later. It is the first
// to be back.
func (c *cluster) othersDie(n *node) {
	for _, m := range c.nodes {
		if m != n {
			m.kill()
			c.after(c.between(300*time.Millisecond, 3*time.Second), m.start)
		}
	}
	c.after(c.between(5*time.Millisecond, 100*time.Millisecond), func() { c.restart(n) })
}

// restart gives a machine a new worker process.
func (c *cluster) restart(n *node) {
	if c.now < c.o.Faults {
		n.kill()
		c.after(c.between(10*time.Millisecond, 300*time.Millisecond), n.start)
	}
}

// hangs keeps an Action that flushes in the kernel until its failure is due; again ends it then.
func (p *proc) hangs(a *core.Action, again func()) bool {
	c, l := p.n.c, p.n.disk.late
	if !l.meets(a) || c.now >= l.until {
		return false
	}
	c.after(l.until-c.now+c.between(0, time.Millisecond), again)
	return true
}

// meets tells whether the failure is in the way of an Action.
func (l *lateFlush) meets(a *core.Action) bool {
	return l != nil && (a.Kind == core.Flush || l.fua && a.Flags&core.FUA != 0)
}

// refuses is the error of an Action because of a flush that fails, or has failed. As in block/file
// it stays for the life of the process, and for writes, too.
func (p *proc) refuses(a *core.Action) error {
	n, c := p.n, p.n.c
	if l := n.disk.late; p.lossy == nil && l.meets(a) {
		c.say("a flush of %s fails", p.inc)
		p.lossy, n.failed = l.err, true
		if l.then != nil {
			c.after(0, l.then)
			l.then = nil
		}
		if c.chance(0.7) {
			c.after(c.between(100*time.Millisecond, 3*time.Second), func() {
				if !p.dead {
					c.restart(n) // as status advises
				}
			})
		}
	}
	if a.Kind == core.Read || a.Kind == core.Sum || a.Kind == core.Grow || a.Kind == core.Holes {
		return nil
	}
	return p.lossy
}

// told lets the cache go when a member has got the error. Of a loss before that no member could know.
func (p *proc) told(err error) {
	if p.n.disk.late != nil && errors.Is(err, core.ErrUnflushed) {
		p.n.c.forgets(p.n)
	}
}

// forgets takes from a disk what was not flushed. If no other replica is in sync or may come into
// sync, the failed flush is all that the user learns, and a new era begins.
func (c *cluster) forgets(n *node) {
	n.disk.late = nil
	only := func(r *core.Config) bool { return slices.Equal(r.ISR, []string{n.name}) }
	if p := n.proc; p != nil && p.m.State().Role == core.Serving && only(&c.log.rec) && c.log.coming(only) {
		defer c.hist.powerLost(p)
	}
	had := maps.Clone(n.disk.now)
	n.disk.powerLost(c.r)
	for _, b := range slices.Sorted(maps.Keys(had)) {
		if n.disk.now[b] != had[b] {
			c.say("block %d of %s goes back from %d to %d", b, n.name, had[b], n.disk.now[b])
			c.seen["a block that a failed flush lost"]++
			n.forgot[b], n.lacks = c.now, true
		}
	}
}

// owns tells whether a member has lost a block since some time, and says so: that word is on its way
// to the primary.
func (n *node) owns(b int64, since time.Duration) bool {
	return n.forgot[b] > since && n.proc != nil && n.proc.m.State().Suspect
}
