package multihome

import (
	"context"
	"math/bits"
	"slices"
	"time"

	"go.uber.org/zap"
)

// routeLifetime is how long a route without connections is kept and probed.
const routeLifetime = 30 * time.Second

// The following durations are counted in probe intervals.
const (
	// idleIntervals is the time between two probes of a route without connections.
	idleIntervals = 5
	// memoryIntervals is how long a failure counts against a link. Connections return to the first
	// link only after that time, so that a flapping link does not keep them moving.
	memoryIntervals = 100
	// settleIntervals is how long a link must have worked before it proves that another link is
	// faulty. The links to a process that has just started do not recover at the same moment.
	settleIntervals = 20
	// stallIntervals is how long a busy link may return no probe.
	stallIntervals = 3
)

const (
	// rechecks is the number of extra probes in each round in which the probe of a busy link is late.
	rechecks = 3
	// lateProbes is the number of late probes among the last 64 from which even a busy link has failed. Congestion
	// control keeps the losses of a saturated link far below that.
	lateProbes = 20
)

// faultyFailures is the number of recent failures from which a link is reported.
const faultyFailures = 5

type routeKey struct{ node, addr string }

// route holds the links to one port of a node, and the connections that use them. Network.mu guards
// routes and links.
//
// A link fails only by comparison: its probe is outstanding although another link has returned a
// later probe. So a peer that is slow, paused or dead causes no move and no report. While either
// machine is busy, the link must also have stopped making progress.
type route struct {
	n       *Network
	node    string
	links   []*link // in the configured order
	conns   map[*Conn]*link
	used    time.Time
	probed  time.Time // start of the last round of probes
	current *link     // the link that was last logged as the best

	successor string // the address to which the port has moved, or ""
	testing   bool   // a connection to successor is being tried
}

// link is the path to one address of a route.
type link struct {
	addr string
	kick chan time.Time     // requests a probe for the round that began at that time
	stop context.CancelFunc // stops the prober; nil if there is none

	progress  time.Time // when the last extra probe returned
	rechecked int       // the rounds with extra probes since any probe has returned
	isLate    bool      // another link has overtaken the outstanding probe
	late      uint64    // the late ones among the last probes, with the latest in bit 0

	waiting  time.Time   // round of the oldest probe that has not returned, or zero
	working  time.Time   // since when the probe connection has worked, or zero
	answered time.Time   // round of the last probe that returned
	failed   time.Time   // when the link last failed
	failures []time.Time // the most recent failures that a settled link has proved
	dead     time.Time   // start of the current run of failures, or zero
}

// link returns the link to addr, or nil.
func (r *route) link(addr string) *link {
	if i := slices.IndexFunc(r.links, func(l *link) bool { return l.addr == addr }); i >= 0 {
		return r.links[i]
	}
	return nil
}

// setAddresses adds and removes links. A single link is not probed.
func (r *route) setAddresses(addrs []string) {
	var links []*link
	for _, a := range addrs {
		l := r.link(a)
		if l == nil {
			l = &link{addr: a, kick: make(chan time.Time, 1)}
		}
		links = append(links, l)
	}
	removed := slices.ContainsFunc(r.links, func(l *link) bool { return !slices.Contains(links, l) })
	for _, l := range r.links {
		if l.stop != nil && (len(links) < 2 || !slices.Contains(links, l)) {
			l.stop()
			*l = link{addr: l.addr, kick: make(chan time.Time, 1)}
		}
	}
	r.links = links
	if removed && len(links) > 0 {
		r.moveTo(r.best(time.Now()))
	}
}

// probe starts a round of probes if one is due.
func (r *route) probe(now time.Time) {
	overdue := slices.ContainsFunc(r.links, func(l *link) bool { return !l.waiting.IsZero() })
	if len(r.links) < 2 || len(r.conns) == 0 && !overdue && now.Sub(r.probed) < idleIntervals*r.n.interval {
		return
	}
	r.probed = now
	for _, l := range r.links {
		if l.stop == nil {
			ctx, stop := context.WithCancel(r.n.ctx)
			p := &prober{r: r, l: l, addr: l.addr, kick: l.kick}
			l.stop = stop
			r.n.wg.Go(func() { p.run(ctx) })
		}
		if l.waiting.IsZero() {
			l.waiting = now
		}
		select {
		case <-l.kick:
		default:
		}
		l.kick <- now
	}
}

// recordAnswer records that l has returned the probe of a round, and moves the connections if
// another link is now the best.
func (r *route) recordAnswer(l *link, round, now time.Time) {
	l.waiting, l.dead, l.answered, l.rechecked = time.Time{}, time.Time{}, round, 0
	l.late <<= 1
	if l.isLate {
		l.late, l.isLate = l.late|1, false
	}
	if l.working.IsZero() {
		l.working = now
	}
	for _, other := range r.links {
		if other.waiting.IsZero() || !other.waiting.Before(round) {
			continue
		}
		other.isLate = true
		if r.mayBeCongested(other, round, now) {
			addr := other.addr
			other.rechecked++
			for range rechecks {
				r.n.wg.Go(func() { r.recheck(other, addr) })
			}
			continue
		}
		if other.dead.IsZero() || now.Sub(other.failed) > settleIntervals*r.n.interval {
			other.dead = now
		}
		other.failed = now
		if now.Sub(l.working) >= settleIntervals*r.n.interval {
			other.failures = append(other.failures[max(0, len(other.failures)+1-faultyFailures):], now)
		}
	}
	if r.best(now) == l {
		r.moveTo(l)
	}
}

// mayBeCongested reports whether bulk data explains why the probe of a link is late in a round.
func (r *route) mayBeCongested(l *link, round, now time.Time) bool {
	stalled := min(round.Sub(l.waiting), round.Sub(l.progress)) > stallIntervals*r.n.interval-r.n.interval/2
	stalled = stalled && l.rechecked >= stallIntervals-1 // a process that was not scheduled has sent no extra probes
	return !stalled && bits.OnesCount64(l.late) < lateProbes && r.n.ctx.Err() == nil && r.n.busy(r.node, now)
}

// best returns the first link without a recent failure, or else the link whose failure is oldest.
func (r *route) best(now time.Time) *link {
	for _, l := range r.links {
		if l.failed.IsZero() || now.Sub(l.failed) > memoryIntervals*r.n.interval {
			return l
		}
	}
	return slices.MinFunc(r.links, func(a, b *link) int { return a.failed.Compare(b.failed) })
}

// order returns the addresses in the order in which a new connection tries them.
func (r *route) order(now time.Time) []string {
	best := r.best(now)
	out := []string{best.addr}
	for _, l := range r.links {
		if l != best {
			out = append(out, l.addr)
		}
	}
	return out
}

// moveTo starts to move every connection that uses another link.
func (r *route) moveTo(l *link) {
	if r.current != l && (r.current != nil || l != r.links[0]) {
		r.n.cfg.Log.Info("connections to a node use another link", zap.String("peer", r.node), zap.String("address", l.addr))
	}
	r.current = l
	for c, at := range r.conns {
		if at == l || c.moving || time.Now().Before(c.nextMove) || r.n.ctx.Err() != nil {
			continue
		}
		c.moving = true
		addr, stuck := l.addr, at != nil && !at.waiting.IsZero() && at.failed.After(at.answered)
		r.n.wg.Go(func() { r.move(c, l, addr, stuck) })
	}
}

// move moves c to the link l. If stuck is set, the current link of c does not work.
func (r *route) move(c *Conn, l *link, addr string, stuck bool) {
	err := c.moveTo(r.n.ctx, addr)
	if err != nil {
		r.n.cfg.Log.Debug("cannot move a connection", zap.String("peer", r.node), zap.String("address", addr), zap.Error(err))
	}
	if err != nil && stuck && !c.answered.Load() {
		_ = c.Close() // the peer has not received the TLS hello, and the caller dials again
	}
	r.n.mu.Lock()
	defer r.n.mu.Unlock()
	c.moving = false
	if _, open := r.conns[c]; err == nil && open {
		r.conns[c] = l
	} else if err != nil {
		c.nextMove = time.Now().Add(idleIntervals * r.n.interval)
	}
}

func (l *link) state(now time.Time, interval time.Duration) Link {
	s := Link{Address: l.addr,
		Faulty: len(l.failures) == faultyFailures && now.Sub(l.failures[0]) <= memoryIntervals*interval}
	if !l.dead.IsZero() && now.Sub(l.failed) <= settleIntervals*interval {
		s.Dead = l.failed.Sub(l.dead)
	}
	return s
}
