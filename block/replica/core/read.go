package core

import (
	"cmp"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// The primary reads from its local store once no write overlaps the range. The data is known to be
// current because the lease is checked after the read.
//
// Where clocks cannot be trusted, the other replicas also grant a beacon that was sent after the
// read arrived (SAFETY §1.16). Such a grant shows that no other primary had acknowledged a write by
// then, so the local store has every write that the read must return. The beacon travels while the
// store reads. One beacon is outstanding at a time, and the next one confirms all reads that have
// arrived in the meantime.

// startRead starts a read that has just arrived.
func (m *Member) startRead(t *task) {
	t.seq, t.run = m.term.beacon+1, (*Member).read
	if m.confirmsReads() {
		m.term.neededBeacon = t.seq
	}
	m.lock(t)
}

// confirmsReads reports whether reads wait for a beacon.
func (m *Member) confirmsReads() bool {
	return m.term.effective != self && m.opts.ConfirmReads && !mutation.Off(mutation.ReplicaConfirmsReads)
}

// Push reports that the runner has submitted all Ops that arrived together, so that one beacon can
// confirm the reads among them, and one flush can serve those that are Batched. Without the call, the
// beacon is sent when a read has completed.
func (m *Member) Push() {
	m.requestConfirmation()
	if tm := m.term; tm != nil && tm.flushes.batched {
		tm.flushes.batched = false
		m.beginNextFlush()
		m.runPending()
	}
}

// requestConfirmation sends a beacon if reads need one and none is outstanding.
func (m *Member) requestConfirmation() {
	if tm := m.term; tm != nil && tm.neededBeacon > tm.beacon && tm.ackedBeacon == tm.beacon {
		m.sendBeacon()
	}
}

// read submits a read once no write overlaps it.
func (m *Member) read(t *task) {
	m.runTaskAction(Action{Kind: Read, Off: t.off, Len: t.end - t.off, Data: t.data}, t, (*Member).readDone)
}

func (m *Member) readDone(t *task, r Result) {
	if t.canceled {
		m.answer(t, ErrNotServing)
		return
	}
	m.unlock(t)
	if r.Err != nil {
		m.readFailed(t, r.Err)
		return
	}
	tm := m.term
	if !m.hasLease() {
		m.answer(t, ErrNotServing)
		return
	}
	if !m.confirmsReads() || t.seq <= tm.ackedBeacon {
		m.answer(t, nil)
		m.freeTask(t)
		return
	}
	tm.reads, tm.neededBeacon = append(tm.reads, t), max(tm.neededBeacon, t.seq)
	m.requestConfirmation()
}

// readRepairs is the maximum number of times that a read is retried after a repair.
const readRepairs = 2

// readFailed repairs the range, regardless of the error (SAFETY §1.36). If the local store still
// cannot read data that another replica can, that replica takes over and the host retries the read
// there.
func (m *Member) readFailed(t *task, err error) {
	switch {
	case t.unrepairable, mutation.Off(mutation.ReplicaRepairsReads) && !errors.Is(err, ErrMedium):
	case t.tries < readRepairs:
		t.tries++
		m.repair(t)
		return
	case !m.isLastResort() && m.health.failure == "":
		m.failTemporarily("reads from the backing store keep failing: " + err.Error())
		err = ErrNotServing
	}
	m.answer(t, err)
	m.freeTask(t)
}

// completeConfirmedReads completes the reads that all replicas have confirmed.
func (m *Member) completeConfirmedReads() {
	tm := m.term
	if tm == nil || tm.phase < serving || !m.hasLease() {
		return
	}
	waiting := len(tm.reads)
	tm.reads = slices.DeleteFunc(tm.reads, func(t *task) bool {
		if t.seq > tm.ackedBeacon && tm.effective != self {
			return false
		}
		m.answer(t, nil)
		m.freeTask(t)
		return true
	})
	if waiting > 0 && len(tm.reads) == 0 && tm.phase == handingOver {
		m.needControl = true
	}
	m.requestConfirmation()
}

// repair fetches the unreadable data from another in-sync replica, rewrites it (see localDigests),
// and retries the read. The repair is a write, so the read's own task locks the range exclusively.
// The task stays in the range lock throughout, where cancelTasks finds and answers it if the term
// ends.
func (m *Member) repair(t *task) {
	off, end := t.off, t.end
	t.off, t.end, t.excl = off/SumSize*SumSize, min((end+SumSize-1)/SumSize*SumSize, m.record.Size), true
	t.run = func(m *Member, t *task) {
		m.localDigests(t, t.whole(), func([]digest, bool) {
			m.unlock(t)
			t.off, t.end, t.excl, t.run = off, end, false, (*Member).read
			m.lock(t)
		})
	}
	m.lock(t)
}

// fetch restores x, a part of the range locked by t, from the first peer at index i or later that
// can read it. The repair is durable before it counts, because otherwise a power loss could bring
// the damage back in a range that is not checked again. If the term ends in the meantime, then is
// not called and the Op of t is answered.
func (m *Member) fetch(t *task, x Range, i int, then func(ok bool)) {
	for ; i < len(m.peers); i++ {
		if p := m.peers[i]; p.mode == inSync {
			m.sendRequest(p, Message{Type: MsgAsk, Kind: Read, Off: x.Off, Len: x.Len}, func(a *Message) {
				switch {
				case t.canceled:
				case a == nil || a.Err != "":
					m.fetch(t, x, i+1, then)
				default:
					m.restore(t, x, a.Data, then)
				}
			})
			return
		}
	}
	t.unrepairable = true
	then(false)
}

// restore writes another replica's data for x, a part of the range of t, to the local store. As for
// any write, the extent enters the activity log first. A power loss during the write can bring the
// damage back, possibly in an undetectable form, so the range must then be compared.
func (m *Member) restore(t *task, x Range, data []byte, then func(ok bool)) {
	if mutation.Off(mutation.ReplicaMendsDurably) {
		m.overwrite(t, x, data, 0, then, func() {})
		return
	}

	w := m.newTask()
	w.run = func(m *Member, w *task) {
		m.freeTask(w)
		release := func() { m.writes.log.release(x.Off, x.Off+x.Len) }
		switch {
		case t.canceled:
			release()
		case m.health.logErr != nil:
			release()
			then(false)
		default:
			m.overwrite(t, x, data, FUA, then, release)
		}
	}

	m.holdExtents(x.Off, x.Off+x.Len, w)
	if w.pendingExtents == 0 {
		w.run(m, w)
	}
}

// overwrite performs the write for restore. It calls ended when the store has finished, even if t
// is dead by then.
func (m *Member) overwrite(t *task, x Range, data []byte, flags uint8, then func(ok bool), ended func()) {
	m.runTaskAction(Action{Kind: Write, Off: x.Off, Len: x.Len, Flags: flags | m.repairFlag(t), Data: data}, t,
		func(m *Member, t *task, r Result) {
			ended()
			if r.Err != nil && !refused(r.Err) {
				m.fail("the backing store failed a write", r.Err)
			}
			if t.canceled {
				m.answer(t, ErrNotServing)
				return
			}
			if r.Err == nil {
				m.verification.repaired += x.Len
			}
			m.recheckRestored(t, x)
			then(r.Err == nil)
		})
}

// recheckRestored schedules another comparison of a range that t fetched during reconciliation. The
// replicas may still differ in that phase, so a peer that matched the local replica may no longer
// match.
func (m *Member) recheckRestored(t *task, x Range) {
	if m.term.phase >= serving {
		return
	}
	for _, p := range m.peers {
		if p.resync != nil || p.mode == inSync && m.term.phase == reconciling {
			p.resync = cmp.Or(p.resync, &resyncAttempt{work: &dirtyMap{}})
			p.resync.work.mark(x.Off, x.end())
		}
	}
	each(m.tasks.locks.root, func(o *task) { o.stale = o.stale || o != t && o.off < x.end() && x.Off < o.end })
}
