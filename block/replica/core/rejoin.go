package core

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// How a copy becomes good again. A member that comes back first promises the epoch, so
// that nothing older lands on it (SAFETY §1.10). What it lacks is in the dirty map that
// every in-sync member keeps for it; where it may have something that nobody else has
// is in its own activity log. Both are compared, and what differs is copied, while new
// writes flow to it uncounted. When nothing is left it is counted, gets what it has to
// know about others who are away, flushes, and only then the record names it.

// unit is what is compared at once. Writes to it wait, reads do not.
const unit = 4 * ChunkSize

// rejoin looks after the members outside the in-sync set, one at a time.
func (m *Member) rejoin() {
	busy := false
	for _, p := range m.peers {
		if m.rec.Other(p.node) == nil {
			continue
		}
		switch p.mode {
		case following:
			busy = true
			if !p.sync.over() {
				m.copyOn(p, m.window)
			} else if m.now.Sub(env.Boot(p.granted)) < m.o.TTL/2 && m.reached(p) {
				p.mode, p.barrier = counted, m.term.n
				m.relate()
				m.admit(p)
			}
		case counted:
			busy = true
			m.admit(p)
		case installing:
			busy = true
		}
	}
	for _, p := range m.peers {
		if !busy && m.rec.Other(p.node) != nil && p.mode == away && p.up && p.hello && m.now >= p.retry && m.maps[p.node] != nil &&
			(m.ask == nil || !m.ask.Config.InSync(p.node)) { // in doubt: it may be in sync, and has to leave first
			busy = true
			p.mode, p.since = installing, m.now
			m.install(p, 0)
		}
	}
}

// follow begins to bring p up to date: it has promised, and told what is in doubt.
func (m *Member) follow(p *peer, msg *Message) {
	d := m.maps[p.node]
	if msg.Flags&flagBlank != 0 {
		d.mark(0, m.rec.Size)
	}
	d.markAll(msg.Ranges)
	if fault.Off(fault.ReplicaCopiesBits) && len(msg.Ranges) == 0 {
		*d = dirty{since: d.since}
	}
	p.mode, p.since, p.granted, p.why = following, m.now, 0, "it is brought up to date"
	p.sync, p.done, p.sent, p.handed, p.ready = &resync{work: d}, 0, 0, false, false
	if p.old {
		p.why = wasReverted + ": all of it is compared"
	}
	m.sendBeacon()
}

// reached tells whether p got every write that is still waited for: nobody can wait for
// an ack of a write that was never sent.
func (m *Member) reached(p *peer) bool {
	tm := m.term
	for _, t := range tm.win[tm.head:] {
		if !t.answered && t.sent&p.bit == 0 {
			return false
		}
	}
	return true
}

// barred tells whether a member waits for the commit to move.
func (m *Member) barred() bool {
	for _, p := range m.peers {
		if p.mode == counted && !p.handed {
			return true
		}
	}
	return false
}

// admit does what is left before a member that counts may be in the record. Writes that
// were acknowledged without it have to reach it first; then it learns what others lack,
// and flushes: an acknowledged flush holds for every in-sync member.
func (m *Member) admit(p *peer) {
	tm := m.term
	if p.handed || tm.head < len(tm.win) && tm.first <= p.barrier {
		return
	}
	p.handed = true
	left := 1
	told := func(a *Message) {
		if a == nil || m.term != tm {
			return
		}
		if left--; left > 0 {
			return
		}
		whole := flagWhole
		if fault.Off(fault.ReplicaWholeFirst) {
			whole = 0
		}
		m.question(p, Message{Type: MsgAsk, Kind: Flush, Flags: whole}, func(a *Message) {
			if a != nil {
				p.ready, m.ctl = true, true
			}
		})
	}
	for _, o := range m.rec.Others {
		d := m.maps[o.Node]
		if o.Node == p.node || d == nil {
			continue
		}
		rs := d.ranges()
		for first := true; first || len(rs) > 0; first = false {
			n := min(len(rs), 4096)
			left++
			m.question(p, Message{Type: MsgMap, Peer: o.Node, LSN: LSN{Epoch: d.since}, Ranges: rs[:n:n]}, told)
			rs = rs[n:]
		}
	}
	told(&Message{})
}

// resync is one attempt to make the copy of a member equal. What it has found out belongs to
// it and ends with it: the next one begins with what the dirty map says then.
type resync struct {
	work   *dirty // chunks to compare and copy
	freed  bool   // the first pass, which sends the holes, is over
	cursor int64
	units  int      // being compared
	copied []Range  // their bits are clear here and still set in the durable map
	failed bool     // some chunk of this round could not be copied
	lost   Range    // the first one in it that the own store did not read
	unread Range    // that of the last round
	again  env.Boot // when the next round begins
}

func (s *resync) over() bool { return s.work.n == 0 && s.units == 0 }

// copyOn keeps up to window bytes of comparing under way.
func (m *Member) copyOn(p *peer, window int64) {
	tm, s := m.term, p.sync
	if !s.freed {
		m.sendHoles(p, window)
	}
	for s.freed && int64(s.units)*unit < window && m.now >= s.again {
		first, n := s.work.next(s.cursor, unit/ChunkSize)
		if n == 0 {
			if s.cursor == 0 || s.units > 0 {
				return // what is set still is under way, or there is nothing
			}
			s.cursor, s.unread, s.lost = 0, s.lost, Range{}
			if s.failed {
				s.failed, s.again = false, m.now.Add(time.Second)
			}
			continue
		}
		s.cursor = first + n
		s.units++
		t := m.task()
		t.off, t.end = first*ChunkSize, min((first+n)*ChunkSize, m.rec.Size)
		if t.off >= t.end {
			s.work.clear(t.off, (first+n)*ChunkSize, 0)
			s.units--
			continue
		}
		t.run = func(m *Member, t *task) {
			m.level(p, t, t.whole(), func(differ int64, ok bool) {
				if t.dead || m.term != tm {
					return
				}
				m.unlock(t)
				if p.sync != s {
					return // it was lost meanwhile
				}
				s.units--
				m.ctl = true
				r := Range{t.off, t.end - t.off}
				if !ok {
					s.failed = true
					if s.lost.Len == 0 {
						s.lost = r
					}
					return
				}
				if t.stale {
					return // its chunks stay dirty for the next round
				}
				p.done, p.sent = p.done+t.end-t.off, p.sent+differ
				s.work.clear(t.off, t.end, m.rec.Size)
				m.copied(p, r)
			})
		}
		m.lock(t)
	}
}

// copied notes that p has a range. The durable map learns it later, many ranges at once: by
// then a newer write may have missed p, so that only those bits go that are still clear here.
func (m *Member) copied(p *peer, r Range) {
	s := p.sync
	d := m.maps[p.node]
	if d != s.work {
		return // reconcile: it is in sync, and has no map
	}
	all := &s.copied
	if fault.Off(fault.ReplicaClearsOwn) {
		all = &m.stray
	}
	*all = append(*all, r)
	if len(*all) < m.o.Copied && d.n > 0 {
		return
	}
	rs := union(*all)
	if !fault.Off(fault.ReplicaClearsOwn) {
		rs = d.without(rs)
	}
	*all = nil
	if len(rs) > 0 {
		m.persist(&Persist{Clear: []Mark{{Peer: p.node, Since: d.since, Ranges: rs}}}, nil)
	}
}

// have tells whether the store of everybody who counts has a size.
func (tm *term) have(size int64) bool { return tm.grown == size && tm.eff&^tm.sized == 0 }

// grow has every store grow to what the record wants.
func (m *Member) grow() {
	tm := m.term
	want, eff := m.rec.Want, tm.eff
	if want <= m.rec.Size || tm.have(want) || tm.growing || m.now < tm.retryGrow {
		return
	}
	tm.growing = true
	left, ok := 1, true
	done := func(good bool) {
		ok = ok && good
		if left--; left > 0 || m.term != tm {
			return
		}
		tm.growing, m.ctl = false, true
		if ok {
			tm.grown, tm.sized = want, eff
		} else {
			tm.retryGrow = m.now.Add(time.Second)
		}
	}
	for _, p := range m.peers {
		if tm.eff&p.bit != 0 {
			left++
			m.question(p, Message{Type: MsgAsk, Kind: Grow, Len: want}, func(a *Message) { done(a != nil) })
		}
	}
	m.do(Action{Kind: Grow, Len: want}, func(r Result) { done(r.Err == nil) })
}
