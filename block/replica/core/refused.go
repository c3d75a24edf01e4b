package core

import (
	"errors"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A backing store may refuse a write without having failed. Either it is out of space, or it cannot
// read the rest of a block that the write only partly covers. The primary decides what to do once
// all replicas have responded.

func noSpace(err error) bool { return errors.Is(err, ErrNoSpace) }

func partial(err error) bool {
	return errors.Is(err, ErrPartialWrite) && !mutation.Off(mutation.ReplicaRepairsPartial)
}

func refused(err error) bool { return noSpace(err) || partial(err) }

// refusedBy records that a replica has refused a write.
func (m *Member) refusedBy(member uint64, t *task, partial bool) {
	m.markUnflushed() // it may have applied a part of the write without a sync
	t.refusedBy |= member
	if partial {
		t.partial |= member
	}
	m.maybeAcknowledge(t)
}

// leaveToResync records that a replica that is being resynced has refused a write. Its resync
// continues, because only the resync can free its space or repair its block.
func (m *Member) leaveToResync(p *peer, t *task) {
	t.sent &^= p.bit
	p.resync.work.mark(t.off, t.end)
	m.needControl = true
	m.maybeAcknowledge(t)
	m.advanceCommit()
}

// handleRefusedWrites handles writes that some replica has refused. A partial write is retried
// once. After that, a replica that refused the write is dropped if other replicas have it. If no
// replica has it, the write fails. No replica is then worse than the others, so dropping one would
// not help.
func (m *Member) handleRefusedWrites() {
	tm := m.term
	tm.hasRefusedWrites = false
	for i := tm.head; i < len(tm.window); i++ {
		t := tm.window[i]
		if t.refusedBy == 0 || (t.acks|t.refusedBy)&tm.effective != tm.effective {
			continue
		}
		full := t.refusedBy
		t.refusedBy = 0
		tm.hasRefusedWrites, m.needControl = true, true // the window changes, so scan it again
		if t.partial&full != 0 && t.tries == 0 {
			m.repairAndRetry(t)
			return
		}
		if t.acks&m.replicaBits(m.record.ISR) == 0 {
			m.failRefusedWrite(t) // a replica that is still joining could not take over
			return
		}
		if full&self != 0 {
			if t.partial&self == 0 {
				m.fail("the backing store failed a write", t.err)
			} else if m.health.failure == "" {
				m.failTemporarily("the backing store failed a write: " + t.err.Error())
			}
			tm.mustStepDown = true
			return // another replica has the write; see stepDown
		}
		for _, p := range m.peers {
			switch {
			case full&t.partial&p.bit != 0:
				m.dropPeer(p, "the backing store "+ErrPartialWrite.Error(), failedPeerDelay)
			case full&p.bit != 0:
				m.dropPeer(p, "no space left on the backing store", failedPeerDelay)
			}
		}
		return
	}
}

// failRefusedWrite fails a write that every replica has refused. Each replica may have applied a
// part of it, so the range is first made equal on all of them.
func (m *Member) failRefusedWrite(t *task) {
	t.at = m.now
	for _, d := range m.resync.dirtyMaps {
		d.mark(t.off, t.end) // including replicas that are being resynced
	}
	for _, p := range m.peers {
		if p.mode == inSync || p.mode == joining {
			t.acks |= p.bit
		}
	}
	parts := []Range{t.whole()}
	if t.partial != 0 { // an unreadable block at either end must not prevent comparing the rest
		ends := endsOf(t)
		parts = append(subtract(parts, ends), ends...)
	}
	left := len(parts)
	for _, x := range parts {
		m.syncRangeOnAll(t, x, func(unequal []*peer, readable bool) {
			if !readable && t.unrepairable && x.Len <= SumSize {
				unequal = nil // the block is damaged on every replica
			}
			for _, p := range unequal {
				m.dropPeer(p, "the replica could not be resynchronized after a failed write", failedPeerDelay)
			}
			if left--; left > 0 || t.canceled {
				return
			}
			t.answered, t.acks = true, t.sent
			m.unlock(t)
			m.answer(t, t.err)
			m.maybeAcknowledge(t)
			m.advanceCommit()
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

// repairAndRetry repairs the first and last block of a write on every replica in the effective set,
// and then retries the write (SAFETY §1.37). No operation that waits for the range runs in between,
// because only some replicas have the write. t stays in the window, so that the range remains in
// doubt until the second write has replaced it there.
func (m *Member) repairAndRetry(t *task) {
	for _, d := range m.resync.dirtyMaps {
		d.mark(t.off, t.end)
	}
	t.repeated, t.acks = true, t.acks|t.sent&m.term.effective
	blocks := m.replaceTask(t, t.off/SumSize*SumSize, min((t.end+SumSize-1)/SumSize*SumSize, m.record.Size))
	blocks.run = func(m *Member, blocks *task) {
		m.repairEnds(blocks, func() {
			again := m.replaceTask(blocks, t.off, t.end)
			again.kind, again.flags, again.data, again.tries = t.kind, t.flags, t.data, 1
			again.predicted = t.predicted
			again.run = func(m *Member, again *task) {
				if m.write(again); again.sent != 0 { // otherwise it is waiting for the activity log
					t.repeated, t.answered = false, true
					m.maybeAcknowledge(t)
					m.advanceCommit()
				}
			}
		})
	}
}

// replaceTask returns a task that takes over the Op of t and locks the range [off, end) ahead of
// all waiting tasks. The caller sets its run function.
func (m *Member) replaceTask(t *task, off, end int64) *task {
	next := m.newTask()
	next.off, next.end, next.excl, next.op, t.op = off, end, true, t.op, 0
	m.tasks.locks.addAhead(next) // it waits at least for t
	m.unlock(t)
	return next
}

// repairEnds makes the first and last block of the range of t readable and equal on every replica
// in the effective set, provided that some replica can read them.
func (m *Member) repairEnds(t *task, then func()) {
	ends := endsOf(t)
	left := len(ends)
	for _, x := range ends {
		m.syncRangeOnAll(t, x, func([]*peer, bool) {
			if left--; left == 0 {
				then()
			}
		})
	}
}
