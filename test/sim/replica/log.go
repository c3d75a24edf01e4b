package replica

import (
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// raftState simulates the part of the Raft state that replicas see: the volume record and the live
// workers. It is linearizable, but requests and responses may be delayed or lost.
type raftState struct {
	c     *cluster
	index uint64
	rec   core.Config
	ages  map[string]uint64 // of the in-sync replicas, as reported by their primary
	last  string            // request ID of the last change
	alive map[string]string
	asked map[string]time.Duration // when each request was first made
	way   []core.CAS               // requests in flight that will arrive
	since map[string]time.Duration // when each replica's latest return to the in-sync set was requested
}

type state struct {
	index uint64
	rec   core.Config
	ages  map[string]uint64
	alive map[string]string
}

func (l *raftState) state() state {
	return state{l.index, l.rec.Clone(), maps.Clone(l.ages), maps.Clone(l.alive)}
}

func (l *raftState) changed() {
	l.index++
	for _, n := range l.c.nodes {
		l.deliverState(n)
	}
}

// deliverState delivers the current state to a node's worker after a delay.
func (l *raftState) deliverState(n *node) {
	c := l.c
	lag := c.between(time.Millisecond, 30*time.Millisecond)
	if c.chance(0.05) {
		lag = c.between(0, time.Second)
	}
	s := l.state()
	c.after(lag, func() {
		switch {
		case n.clock.held: // the control process is paused too, and catches up afterwards
			c.after(20*time.Millisecond, func() { l.deliverState(n) })
		case n.raft && n.proc != nil:
			l.applyState(n.proc, s)
		}
	})
}

// applyState passes a state to a process. It never delivers an older state, as node/ipc guarantees.
func (l *raftState) applyState(p *proc, s state) {
	p.handle("log", func() {
		if s.index < p.n.seen {
			return
		}
		p.n.seen = s.index
		p.m.Configure(s.rec.Clone(), p.now())
		p.m.Recall(s.ages, p.now())
		p.m.Attest(s.alive, p.now())
	})
}

func (l *raftState) worker(node, inc string) {
	n := l.c.find(node)
	if !n.raft {
		l.c.after(100*time.Millisecond, func() {
			if n.proc != nil && n.proc.inc == inc {
				l.worker(node, inc)
			}
		})
		return
	}
	l.alive[node] = inc
	l.changed()
}

// died records that the control process has seen its worker exit.
func (l *raftState) died(n *node, inc string) {
	if !n.on {
		return
	}
	if !n.raft {
		l.c.after(100*time.Millisecond, func() { l.died(n, inc) })
		return
	}
	if l.alive[n.name] == inc {
		l.alive[n.name] = ""
		l.changed()
	}
}

func (l *raftState) read(p *proc) {
	c := l.c
	c.after(c.between(time.Millisecond, 20*time.Millisecond), func() {
		if p.n.raft && !p.dead {
			s := l.state()
			c.after(c.between(time.Millisecond, 10*time.Millisecond), func() { l.applyState(p, s) })
		}
	})
}

func (l *raftState) cas(p *proc, k core.CAS) {
	c := l.c
	answer := func(after time.Duration, o core.Outcome) {
		c.after(after, func() {
			if !p.dead {
				p.handle("log", func() { p.m.Answered(k.Request, o, p.now()) })
				if o != core.Committed {
					l.read(p)
				}
			}
		})
	}
	c.logf("%s requests epoch %d (%s)", p.inc, k.Config.Epoch, k.Request)
	if _, again := l.asked[k.Request]; !again {
		l.asked[k.Request] = c.now
	}
	way := c.between(time.Millisecond, 10*time.Millisecond)
	if !p.n.raft {
		// The request is lost or arrives very late.
		answer(c.between(100*time.Millisecond, time.Second), core.Unknown)
		if c.chance(0.5) {
			return
		}
		way = c.between(0, 4*time.Second)
		l.send(way, p, k, func(bool) {})
		return
	}
	if !c.admits(p, &k) {
		c.logf("the leader refuses %s", k.Request)
		answer(way, core.Refused)
		return
	}
	lost := c.chance(c.o.LostAnswers)
	if len(k.Config.ISR) > len(l.rec.ISR) && l.rec.Epoch == k.Epoch && c.now < c.o.Faults && c.chance(c.o.Mean) {
		// The request is committed, but its sender never learns the outcome.
		c.logf("%s will not learn of epoch %d", p.inc, k.Config.Epoch)
		l.apply(p, k)
		p.n.raft = false
		answer(c.between(10*time.Millisecond, 300*time.Millisecond), core.Unknown)
		c.after(c.between(100*time.Millisecond, 2*time.Second), func() {
			if !p.dead && c.now < c.o.Faults {
				p.n.kill()
				c.after(c.between(time.Second, 5*time.Second), p.n.start)
			}
		})
		c.after(3*time.Second, func() { c.joinRaft(p.n) })
		return
	}
	if lost {
		answer(c.between(100*time.Millisecond, time.Second), core.Unknown)
		if c.chance(0.3) {
			way = c.between(0, 3*time.Second)
		}
	}
	l.send(way, p, k, func(ok bool) {
		o := core.Refused
		if ok {
			o = core.Committed
		}
		if !lost {
			answer(c.between(time.Millisecond, 5*time.Millisecond), o)
		}
	})
}

// send delivers a request after a delay, even if its sender has died.
func (l *raftState) send(after time.Duration, p *proc, k core.CAS, then func(ok bool)) {
	l.way = append(l.way, k)
	l.c.after(after, func() {
		i := slices.IndexFunc(l.way, func(o core.CAS) bool { return o.Request == k.Request })
		l.way = slices.Delete(l.way, i, i+1)
		then(l.apply(p, k))
	})
}

// holdsForPending reports whether f holds for every record that a request in flight could commit
// next.
func (l *raftState) holdsForPending(f func(*core.Config) bool) bool {
	return !slices.ContainsFunc(l.way, func(k core.CAS) bool { return k.Epoch == l.rec.Epoch && !f(&k.Config) })
}

// apply performs the compare-and-set, and checks that every committed change is valid.
func (l *raftState) apply(p *proc, k core.CAS) bool {
	if l.rec.Epoch != k.Epoch {
		return l.last == k.Request
	}
	c, n, o := l.c, k.Config, l.rec
	c.logf("%s commits epoch %d: primary %s (%s) in sync %v others %v",
		p.inc, n.Epoch, n.Primary, n.Incarnation, n.ISR, n.Others)
	c.check("I2 promoted from the in-sync set", o.InSync(n.Primary),
		"%s makes %s the primary of epoch %d; in sync were %v", p.inc, n.Primary, n.Epoch, o.ISR)
	c.check("I9 in-sync set never empty", len(n.ISR) > 0 && n.InSync(n.Primary) && n.Epoch == o.Epoch+1, "epoch %d: %v",
		n.Epoch, n.ISR)
	all, was := n.Members(), o.Members()
	slices.Sort(all)
	slices.Sort(was)
	c.check("the set of replicas is preserved", slices.Equal(all, was), "the replicas are %v, but were %v", all, was)
	if n.Size > o.Size {
		for _, m := range n.ISR {
			c.check("in-sync replicas have the volume's size", c.find(m).back ||
				c.find(m).disk.size >= n.Size, "epoch %d: %d bytes, %s has %d", n.Epoch, n.Size, m, c.find(m).disk.size)
		}
		c.hist.blocks = append(c.hist.blocks, o.Size/block, n.Size/block-1) // keeps the list sorted
	}
	for _, m := range n.ISR {
		if !o.InSync(m) {
			l.since[m] = l.asked[k.Request]
			// otherwise it was rolled back after its resync
			if c.o.Rejoin && c.find(m).back && l.since[m] > c.find(m).lostPower {
				c.rejoined(c.find(m), c.find(n.Primary))
			}
			c.find(m).back, c.find(m).lacks = false, false
		}
	}
	l.commit(n.Clone(), k.Request)
	return true
}

// commit makes n the record. Because the last replica cannot be repaired, its damaged blocks are
// restored.
func (l *raftState) commit(n core.Config, request string) {
	maps.DeleteFunc(l.ages, func(m string, _ uint64) bool { return !l.rec.InSync(m) || !n.InSync(m) })
	l.rec, l.last = n, request
	if len(n.ISR) == 1 {
		l.c.find(n.Primary).disk.recover()
	}
	l.changed()
}

// storeAges stores the ages of the in-sync replicas, after a delay or never. Replicas receive them
// only with the next state change. An extra update for each age would show paused replicas too
// early what they have missed.
func (l *raftState) storeAges(p *proc, a core.Ages) {
	c := l.c
	c.after(c.between(time.Millisecond, 300*time.Millisecond), func() {
		if !p.n.raft || a.Epoch != l.rec.Epoch || l.rec.Primary != p.n.name {
			return
		}
		for _, m := range slices.Sorted(maps.Keys(a.Of)) {
			n := c.find(m)
			c.check("the record is never ahead of a disk", n.back || a.Of[m] <= n.part.durable.Age,
				"the replica on %s has data generation %d, but the record has %d", m, n.part.durable.Age, a.Of[m])
			l.ages[m] = max(l.ages[m], a.Of[m])
		}
	})
}

// operator changes the record on behalf of an operator.
func (l *raftState) operator(f func(*core.Config)) {
	n := l.rec.Clone()
	f(&n)
	n.Epoch++
	l.c.logf("the operator commits epoch %d: %+v", n.Epoch, n)
	l.commit(n, "operator")
}
