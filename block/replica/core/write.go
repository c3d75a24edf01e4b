package core

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// The primary's writes. One goes to the own store and to every member at once, and is
// acknowledged when all that count have it. Whoever does not take it is removed from
// the in-sync set by a committed change first; until then the write is held.

// question is what a member was asked.
type question struct {
	p    *peer
	seq  uint64
	end  env.Boot
	then func(*Message) // nil: the member is lost
}

// pause is how long a member that failed to do what it was asked for is left alone.
const pause = 10 * time.Second

// alone tells whether no other copy is in sync. What is committed says so: a member that
// is being counted in may be lost yet, and with it all that only it has.
func (m *Member) alone() bool { return m.bits(m.rec.ISR) == self }

// write: the range is its own.
func (m *Member) write(t *task) {
	if m.park(t) {
		return
	}
	t.owned, t.sent = true, self
	m.number(t)
	m.note(t)
	for _, p := range m.peers {
		if p.mode >= following {
			t.sent |= p.bit
			m.sendWrite(p, t)
		}
	}
	if len(m.maps) > 0 {
		m.missed(t, t.sent)
	}
	if t.cold == 0 {
		m.store(t)
	}
}

// number gives a write its LSN and its place in the window.
func (m *Member) number(t *task) {
	tm := m.term
	tm.n++
	t.lsn, t.at = LSN{m.rec.Epoch, tm.n}, m.now
	if tm.head == len(tm.win) {
		tm.first = tm.n
		tm.win, tm.head = tm.win[:0], 0
	}
	tm.win = append(tm.win, t)
}

func (m *Member) sendWrite(p *peer, t *task) {
	m.ready().Sends = append(m.ready().Sends, Send{To: p.node, Late: p.mode == following, Msg: Message{
		Type: MsgWrite, Epoch: m.rec.Epoch, LSN: t.lsn, Commit: m.visible(), Ranges: m.news(p),
		Kind: t.kind, Flags: t.flags, Off: t.off, Len: t.end - t.off, Data: t.data,
	}})
}

// wrote: the own copy has a write, or does not.
func (m *Member) wrote(t *task, r Result) {
	if t.dead {
		if r.Err != nil && !refused(r.Err) {
			m.fail("its store failed a write", r.Err)
		}
		m.answer(t, ErrNotServing)
		return
	}
	if r.Err != nil {
		if !t.answered && (noSpace(r.Err) || partial(r.Err) && !m.last()) {
			t.err = r.Err
			m.refusedBy(self, t, !noSpace(r.Err))
			return
		}
		if !m.last() {
			// The others have it. This copy is the one that is no longer good.
			m.fail("its store failed a write", r.Err)
			m.term.yields = true
			return
		}
		m.spoil(t, r.Err)
	}
	t.acks |= self
	m.progress(t)
	m.advance()
}

// spoil answers a write that the only copy in sync did not take. It goes on, and its user
// knows that the range may hold anything; others that got the write are made equal to it.
func (m *Member) spoil(t *task, err error) {
	m.answer(t, err)
	for _, d := range m.maps {
		d.mark(t.off, t.end)
	}
	for _, p := range m.peers {
		if p.mode == counted {
			m.lose(p, "the copy in sync failed a write", 0)
		}
	}
}

// unstored ends a write that could not be given to the store.
func (m *Member) unstored(t *task, err error) {
	if t.from == nil {
		m.wrote(t, Result{Err: err})
		return
	}
	// The primary ends the stream, and with it the task.
	m.send(t.from, Message{Type: MsgAck, Epoch: m.inst.Epoch, LSN: t.lsn, Err: err.Error()})
}

// acked: a member has a write.
func (m *Member) acked(p *peer, msg *Message) {
	m.aged(p.node, msg.Seq)
	tm := m.term
	if tm == nil || p.mode < following || tm.head == len(tm.win) || msg.LSN.N < tm.first {
		return
	}
	i := tm.head + int(msg.LSN.N-tm.first)
	if i >= len(tm.win) || tm.win[i].lsn != msg.LSN || tm.win[i].sent&p.bit == 0 {
		return
	}
	t := tm.win[i]
	if msg.Err != "" {
		switch {
		case msg.Flags&(flagFull|flagPartial) != 0 && tm.eff&p.bit != 0 && !t.answered:
			m.refusedBy(p.bit, t, msg.Flags&flagPartial != 0)
		case t.sent&self != 0 && p.mode == following && (msg.Flags&flagPartial != 0 || msg.Flags&flagFull != 0 && !p.sync.freed):
			m.leaveToResync(p, t)
		default:
			m.lose(p, msg.Err, pause)
		}
		return
	}
	t.acks |= p.bit
	m.progress(t)
	m.advance()
}

// progress acknowledges a write that everybody has who counts, under an epoch that they
// all have promised: only then every map knows who lacks it (SAFETY §1.5).
func (m *Member) progress(t *task) {
	tm := m.term
	if tm == nil || t.dead || t.repeated {
		return
	}
	if t.full != 0 {
		if (t.acks|t.full)&tm.eff == tm.eff && tm.installed&tm.eff == tm.eff {
			tm.crowded, m.ctl = true, true
		}
		return
	}
	if !t.answered && t.acks&tm.eff == tm.eff && tm.installed&tm.eff == tm.eff {
		if !m.leased() {
			return
		}
		t.answered = true
		m.unlock(t)
		m.answer(t, nil)
	}
	if t.answered && !t.over && t.acks&t.sent == t.sent {
		t.over = true
		if t.then != nil {
			t.then(true)
			t.then = nil
		}
	}
}

// advance moves the commit over what everybody has.
func (m *Member) advance() {
	tm := m.term
	if tm == nil {
		return
	}
	var last LSN
	for tm.head < len(tm.win) && tm.win[tm.head].over {
		t := tm.win[tm.head]
		tm.win[tm.head] = nil
		last = t.lsn
		tm.head++
		tm.first++
		m.free(t)
	}
	if last.N == 0 {
		return
	}
	m.retire(last)
	if tm.head == len(tm.win) {
		tm.win, tm.head = tm.win[:0], 0
		m.ctl = m.ctl || tm.phase != serving || m.barred()
	} else if tm.head > 1024 && tm.head > len(tm.win)/2 {
		n := copy(tm.win, tm.win[tm.head:])
		clear(tm.win[n:])
		tm.win, tm.head = tm.win[:n], 0
	}
}

// recheck looks at everything that waits, after a change of who counts.
func (m *Member) recheck() {
	tm := m.term
	for i := tm.head; i < len(tm.win) && m.term == tm; i++ {
		m.progress(tm.win[i])
	}
	m.advance()
	if m.term == tm {
		m.flushed()
		m.confirm()
	}
}

// flush makes durable what was acknowledged, on every member that counts.
func (m *Member) flush(t *task) {
	if m.lossy != nil { // this is the last copy: stepDown
		m.answer(t, m.lossy)
		m.free(t)
		return
	}
	m.term.flushes = append(m.term.flushes, t)
	t.sent = self
	m.doTask(Action{Kind: Flush}, t, func(m *Member, t *task, r Result) {
		switch {
		case t.dead:
			if r.Err != nil && !fault.Off(fault.ReplicaCountsLateFlush) {
				m.failFlush(r.Err)
			}
			m.answer(t, ErrNotServing)
		case r.Err != nil:
			m.failFlush(r.Err)
			if fault.Off(fault.ReplicaAnswersFailures) {
				t.acks |= self
				m.flushed()
				return
			}
			if m.last() {
				t.dead = true // also for answers of who is being counted in
				m.answer(t, r.Err)
				m.term.flushes = slices.DeleteFunc(m.term.flushes, func(o *task) bool { return o == t })
				return
			}
			m.term.yields = true
		default:
			t.acks |= self
			m.flushed()
		}
	})
	m.flushed()
}

// flushed asks whom a flush still needs, and answers those that have everybody.
func (m *Member) flushed() {
	tm := m.term
	if len(tm.flushes) == 0 {
		return
	}
	for _, t := range tm.flushes {
		for _, p := range m.peers {
			if p.mode < following || tm.eff&^t.sent&p.bit == 0 {
				continue
			}
			t.sent |= p.bit
			m.question(p, Message{Type: MsgAsk, Kind: Flush}, func(a *Message) {
				switch {
				case t.dead:
				case a == nil:
					t.sent &^= p.bit // if it is back before this flush has ended, it is asked again
				default:
					t.acks |= p.bit
					m.flushed()
				}
			})
		}
	}
	n := 0
	for _, t := range tm.flushes {
		if t.acks&tm.eff == tm.eff && tm.installed&tm.eff == tm.eff {
			if !m.leased() {
				return
			}
			m.answer(t, nil)
		} else {
			tm.flushes[n] = t
			n++
		}
	}
	clear(tm.flushes[n:])
	if tm.flushes = tm.flushes[:n]; n == 0 && tm.phase == handing {
		m.ctl = true
	}
}

// question asks a member for something; then runs once, with the answer or with nil.
func (m *Member) question(p *peer, msg Message, then func(*Message)) {
	if p.mode == away {
		then(nil) // it was lost while the question waited for its range
		return
	}
	tm := m.term
	m.asked++ // over all terms: a late answer to a former one is no answer
	msg.Seq, msg.Epoch = m.asked, m.rec.Epoch
	tm.asks = append(tm.asks, question{p, m.asked, m.now.Add(m.o.FlushTimeout), then})
	m.send(p, msg)
}

func (m *Member) told(p *peer, msg *Message) {
	tm := m.term
	if tm == nil {
		return
	}
	for i, q := range tm.asks {
		if q.seq != msg.Seq || q.p != p {
			continue
		}
		tm.asks = append(tm.asks[:i], tm.asks[i+1:]...)
		if msg.Err != "" && msg.Kind != Read && msg.Kind != Sum && msg.Kind != Holes {
			q.then(nil)
			m.lose(p, msg.Err, pause)
			return
		}
		q.then(msg)
		return
	}
}

// lose gives a member up until it has connected anew. One that is in the record's
// in-sync set still counts: propose has it removed first (SAFETY §1).
func (m *Member) lose(p *peer, why string, pause time.Duration) {
	tm := m.term
	if tm == nil || p.mode == away {
		return
	}
	p.mode, p.failed, p.why, p.retry, p.sync, p.handed, p.ready = away, true, why, m.now.Add(pause), nil, false, false
	if p.up {
		// What is under way to it must not arrive behind newer writes.
		p.up, p.hello = false, false
		m.ready().Drop = append(m.ready().Drop, p.node)
	}
	tm.installed &^= p.bit
	for i := 0; i < len(tm.asks); {
		if q := tm.asks[i]; q.p == p {
			tm.asks = append(tm.asks[:i], tm.asks[i+1:]...)
			q.then(nil)
			i = 0
		} else {
			i++
		}
	}
	d := m.maps[p.node]
	for _, t := range tm.win[tm.head:] {
		if t.sent&^t.acks&p.bit == 0 {
			continue
		}
		t.sent, t.full = t.sent&^p.bit, t.full&^p.bit
		if d != nil {
			d.mark(t.off, t.end)
		}
		if t.then != nil {
			t.then(false)
			t.then = nil
		}
	}
	m.ctl = true
	m.relate()
}
