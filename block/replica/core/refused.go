package core

import (
	"errors"

	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// A store may refuse a write without having failed: it has no space, or it cannot read the rest of
// a block that the write changes only in part. The primary decides when all members have answered.

func noSpace(err error) bool { return errors.Is(err, ErrNoSpace) }

func partial(err error) bool {
	return errors.Is(err, ErrPartialWrite) && !fault.Off(fault.ReplicaRepairsPartial)
}

func refused(err error) bool { return noSpace(err) || partial(err) }

// refusedBy notes that a member has refused a write.
func (m *Member) refusedBy(member uint64, t *task, partial bool) {
	if t.full |= member; partial {
		t.partial |= member
	}
	m.progress(t)
}

// leaveToResync notes that a member which is being brought up to date has refused a write. Its
// resync goes on, because only that frees its space or repairs its block.
func (m *Member) leaveToResync(p *peer, t *task) {
	t.sent &^= p.bit
	p.sync.work.mark(t.off, t.end)
	m.ctl = true
	m.progress(t)
	m.advance()
}

// crowded decides about writes that some member has refused. A partial write is repeated once.
// After that, a member's replica is no longer good if other members have the write. If none has it,
// the write fails: no replica is worse than the others, so dropping one would not help.
func (m *Member) crowded() {
	tm := m.term
	tm.crowded = false
	for i := tm.head; i < len(tm.win); i++ {
		t := tm.win[i]
		if t.full == 0 || (t.acks|t.full)&tm.eff != tm.eff {
			continue
		}
		full := t.full
		t.full = 0
		tm.crowded, m.ctl = true, true // the window changes: it is looked at anew
		if t.partial&full != 0 && t.tries == 0 {
			m.repeat(t)
			return
		}
		if t.acks&m.bits(m.rec.ISR) == 0 {
			m.tooFull(t) // who is only being counted in could not take over
			return
		}
		if full&self != 0 {
			if t.partial&self == 0 {
				m.fail("its store failed a write", t.err)
			} else if m.broken == "" {
				m.standAside("its store failed a write: " + t.err.Error())
			}
			tm.yields = true
			return // another one has it: stepDown
		}
		for _, p := range m.peers {
			switch {
			case full&t.partial&p.bit != 0:
				m.lose(p, "its store "+ErrPartialWrite.Error(), pause)
			case full&p.bit != 0:
				m.lose(p, "there is no space left on its store", pause)
			}
		}
		return
	}
}

// tooFull ends a write that every replica has refused. Each may have a part of it, and a range
// that is not written must be the same on all of them.
func (m *Member) tooFull(t *task) {
	t.at = m.now
	for _, d := range m.maps {
		d.mark(t.off, t.end) // also of who is being brought up to date
	}
	for _, p := range m.peers {
		if p.mode == inSync || p.mode == counted {
			t.acks |= p.bit
		}
	}
	parts := []Range{t.whole()}
	if t.partial != 0 { // an unreadable block at either end must not keep the rest from being compared
		ends := endsOf(t)
		parts = append(subtract(parts, ends), ends...)
	}
	left := len(parts)
	for _, x := range parts {
		m.levelAll(t, x, func(unequal []*peer, readable bool) {
			if !readable && t.nowhere && x.Len <= SumSize {
				unequal = nil // the block is damaged on every replica
			}
			for _, p := range unequal {
				m.lose(p, "it could not be made equal", pause)
			}
			if left--; left > 0 || t.dead {
				return
			}
			t.answered, t.acks = true, t.sent
			m.unlock(t)
			m.answer(t, t.err)
			m.progress(t)
			m.advance()
		})
	}
}

// endsOf returns the parts of the range of t that lie in its first and in its last block.
func endsOf(t *task) []Range {
	second, last := (t.off/SumSize+1)*SumSize, (t.end-1)/SumSize*SumSize
	if t.end <= second {
		return []Range{t.whole()}
	}
	return []Range{{t.off, second - t.off}, {last, t.end - last}}
}

// repeat repairs the first and the last block of a write on every member that counts, and then
// writes again (SAFETY §1.37). No operation that waits for the range runs in between, because some
// members have the write and others do not. t stays in the window, so that the range is in doubt
// until the second write has taken its place there.
func (m *Member) repeat(t *task) {
	for _, d := range m.maps {
		d.mark(t.off, t.end)
	}
	t.repeated, t.acks = true, t.acks|t.sent&m.term.eff
	blocks := m.handOn(t, t.off/SumSize*SumSize, min((t.end+SumSize-1)/SumSize*SumSize, m.rec.Size))
	blocks.run = func(m *Member, blocks *task) {
		m.repairEnds(blocks, func() {
			again := m.handOn(blocks, t.off, t.end)
			again.kind, again.flags, again.data, again.tries = t.kind, t.flags, t.data, 1
			again.run = func(m *Member, again *task) {
				if m.write(again); again.sent != 0 { // or it waits for the activity log
					t.repeated, t.answered = false, true
					m.progress(t)
					m.advance()
				}
			}
		})
	}
}

// handOn returns a task that takes over the Op of t, and gets the range [off, end) before any task
// that waits. The caller sets its run function.
func (m *Member) handOn(t *task, off, end int64) *task {
	next := m.task()
	next.off, next.end, next.excl, next.op, t.op = off, end, true, t.op, 0
	m.locks.addAhead(next) // it waits for t at least
	m.unlock(t)
	return next
}

// repairEnds makes the first and the last block of the range of t readable and equal on every
// member that counts, as far as some member can read them.
func (m *Member) repairEnds(t *task, then func()) {
	ends := endsOf(t)
	left := len(ends)
	for _, x := range ends {
		m.levelAll(t, x, func([]*peer, bool) {
			if left--; left == 0 {
				then()
			}
		})
	}
}
