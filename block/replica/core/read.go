package core

import (
	"cmp"
	"errors"

	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// The primary's reads come from its own store, once no write overlaps. That the lease
// held *after* the data were read is what makes them current (SAFETY §1.16).

// read: no write overlaps.
func (m *Member) read(t *task) {
	m.doTask(Action{Kind: Read, Off: t.off, Len: t.end - t.off, Data: t.data}, t, (*Member).didRead)
}

func (m *Member) didRead(t *task, r Result) {
	if t.dead {
		m.answer(t, ErrNotServing)
		return
	}
	m.unlock(t)
	if r.Err != nil {
		m.readFailed(t, r.Err)
		return
	}
	tm := m.term
	if !m.leased() {
		m.answer(t, ErrNotServing)
		return
	}
	if tm.eff == self || !m.o.ConfirmReads || fault.Off(fault.ReplicaConfirmsReads) {
		m.answer(t, nil)
		m.free(t)
		return
	}
	// Only an answer to a question that is asked from now on counts. One beacon at a time
	// serves all the reads that came meanwhile.
	t.seq = tm.beacon + 1
	tm.reads = append(tm.reads, t)
	if tm.least == tm.beacon {
		m.sendBeacon()
	}
}

// readRepairs is how often a read is repeated after a repair.
const readRepairs = 2

// readFailed repairs the range, whatever the error is (SAFETY §1.36). If the own store still cannot
// read what another member can, that member takes over, and the host repeats the read there.
func (m *Member) readFailed(t *task, err error) {
	switch {
	case t.nowhere, fault.Off(fault.ReplicaRepairsReads) && !errors.Is(err, ErrMedium):
	case t.tries < readRepairs:
		t.tries++
		m.repair(t)
		return
	case !m.last() && m.broken == "":
		m.standAside("its store keeps failing reads: " + err.Error())
		err = ErrNotServing
	}
	m.answer(t, err)
	m.free(t)
}

// confirm answers the reads that everybody has confirmed.
func (m *Member) confirm() {
	tm := m.term
	if tm == nil || len(tm.reads) == 0 || tm.phase < serving || !m.leased() {
		return
	}
	n := 0
	for n < len(tm.reads) && (tm.reads[n].seq <= tm.least || tm.eff == self) {
		m.answer(tm.reads[n], nil)
		m.free(tm.reads[n])
		n++
	}
	if n == 0 {
		return
	}
	k := copy(tm.reads, tm.reads[n:])
	clear(tm.reads[k:])
	if tm.reads = tm.reads[:k]; k > 0 && tm.least == tm.beacon {
		m.sendBeacon()
	} else if k == 0 && tm.phase == handing {
		m.ctl = true
	}
}

// repair has what a read could not read fetched from another in-sync member and written
// anew (sums), and reads again. That is a write to whoever else wants the range, so the read
// itself asks for it as a writer: it is among the locks all the time, where the end of a
// term finds and answers it.
func (m *Member) repair(t *task) {
	off, end := t.off, t.end
	t.off, t.end, t.excl = off/SumSize*SumSize, min((end+SumSize-1)/SumSize*SumSize, m.rec.Size), true
	t.run = func(m *Member, t *task) {
		m.sums(t, t.whole(), func([]digest, bool) {
			m.unlock(t)
			t.off, t.end, t.excl, t.run = off, end, false, (*Member).read
			m.lock(t)
		})
	}
	m.lock(t)
}

// fetch brings a part of the range of t, which it holds, from the first member from index
// i on that can read it. It is durable before it counts: else a loss of power brings the
// damage back, where nobody looks for it. If the term ends meanwhile, then is not called
// and the Op of t is answered.
func (m *Member) fetch(t *task, x Range, i int, then func(ok bool)) {
	for ; i < len(m.peers); i++ {
		if p := m.peers[i]; p.mode == inSync {
			m.question(p, Message{Type: MsgAsk, Kind: Read, Off: x.Off, Len: x.Len}, func(a *Message) {
				switch {
				case t.dead:
				case a == nil || a.Err != "":
					m.fetch(t, x, i+1, then)
				default:
					m.restore(t, x, a.Data, then)
				}
			})
			return
		}
	}
	t.nowhere = true
	then(false)
}

// restore writes what another member has for a part of the range of t to the own store. As
// with any write the activity log has the extent before: a loss of power halfway brings the
// damage back, perhaps in a form that no longer shows, and this copy has to be compared there.
func (m *Member) restore(t *task, x Range, data []byte, then func(ok bool)) {
	if fault.Off(fault.ReplicaMendsDurably) {
		m.overwrite(t, x, data, 0, then, func() {})
		return
	}

	w := m.task()
	w.run = func(m *Member, w *task) {
		m.free(w)
		release := func() { m.act.release(x.Off, x.Off+x.Len) }
		switch {
		case t.dead:
			release()
		case m.unlogged != nil:
			release()
			then(false)
		default:
			m.overwrite(t, x, data, FUA, then, release)
		}
	}

	m.act.hold(x.Off, x.Off+x.Len, w, m.now)
	if w.cold == 0 {
		w.run(m, w)
	}
}

// overwrite is the write of restore. When the store is done with it ended is called, also if t
// is dead by then.
func (m *Member) overwrite(t *task, x Range, data []byte, flags uint8, then func(ok bool), ended func()) {
	m.doTask(Action{Kind: Write, Off: x.Off, Len: x.Len, Flags: flags, Data: data}, t, func(m *Member, t *task, r Result) {
		ended()
		if r.Err != nil && !refused(r.Err) {
			m.fail("its store failed a write", r.Err)
		}
		if t.dead {
			m.answer(t, ErrNotServing)
			return
		}
		if r.Err == nil {
			m.repaired += x.Len
		}
		m.restored(t, x)
		then(r.Err == nil)
	})
}

// restored has a range compared again that t has fetched during the reconciliation. The members may
// still differ then, so a member that was equal to the own replica may no longer be.
func (m *Member) restored(t *task, x Range) {
	if m.term.phase >= serving {
		return
	}
	for _, p := range m.peers {
		if p.sync != nil || p.mode == inSync && m.term.phase == reconciling {
			p.sync = cmp.Or(p.sync, &resync{work: &dirty{}})
			p.sync.work.mark(x.Off, x.end())
		}
	}
	each(m.locks.root, func(o *task) { o.stale = o.stale || o != t && o.off < x.end() && x.Off < o.end })
}
