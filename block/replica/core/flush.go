package core

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// A flush makes all acknowledged writes durable on every replica in the effective set. The primary
// replicates one flush at a time, and all flushes that arrive meanwhile share the next one (SAFETY §1.67).
//
// A host that follows each write with a flush would need two round trips for a commit. The primary
// therefore adds FUA to the writes of such a host, and responds to a flush at once if it knows that no
// replica has an unflushed write (SAFETY §1.68 and §1.69).

// commitStreak is the number of consecutive commits of one write after which the primary expects
// another. A wrong guess costs one sync, and ends the streak.
const commitStreak = 4

// flushState is the state of the flushes of one term.
type flushState struct {
	running []*task // running lists the flushes that have begun; snapshots have their own
	next    *task   // next is the flush that has not begun yet, or nil
	batched bool    // next waits for Push

	// changes counts the events after which a replica in the effective set may have an unflushed write.
	// covered is one more than its value when the last completed flush began.
	changes, covered uint64

	writes int // writes counts the writes without FUA since the last flush of a host
	streak int // streak counts the consecutive commits of one write
}

// submitFlush handles a host's flush.
func (m *Member) submitFlush(op *Op) {
	f := &m.term.flushes
	quiet := m.isQuiet()
	f.streak++
	if f.writes != 1 || !quiet {
		f.streak = 0
	}
	f.writes = 0

	shared := f.next
	if len(f.running) > 0 && mutation.Off(mutation.ReplicaFlushesLater) {
		shared = f.running[0]
	}
	switch {
	case quiet && f.covered > f.changes && m.maySkipFlushes():
		m.ready().Answers = append(m.ready().Answers, Answer{ID: op.ID})
		return
	case shared != nil:
		shared.joined = append(shared.joined, op.ID)
	default:
		f.next = m.newTask()
		f.next.kind, f.next.op = Flush, op.ID
	}
	f.batched = op.Batched
	m.beginNextFlush()
}

// isQuiet reports whether no write and no flush is in progress on any replica.
func (m *Member) isQuiet() bool {
	tm := m.term
	return tm.head == len(tm.window) && m.actions.writing == 0 && tm.flushes.idle()
}

func (f *flushState) idle() bool { return len(f.running) == 0 && f.next == nil }

// maySkipFlushes reports whether the primary's own knowledge of the replicas is enough to respond to a
// flush. A sole replica is excluded, because the runner lets its writes bypass core.
func (m *Member) maySkipFlushes() bool {
	tm := m.term
	return m.opts.SkipFlushes && tm.effective != self && tm.installed&tm.effective == tm.effective &&
		m.health.failure == "" && (!m.opts.ConfirmReads || mutation.Off(mutation.ReplicaConfirmsFlushes))
}

// predictFlush adds FUA to a host's write that will probably be followed by a flush.
func (m *Member) predictFlush(t *task) {
	if t.flags&FUA != 0 {
		return
	}
	f := &m.term.flushes
	f.writes++
	// No host waits for a replica that is being resynced, so later writes would queue behind its sync.
	resyncing := func(p *peer) bool { return p.mode == following }
	if f.writes == 1 && f.streak >= commitStreak && t.kind == Write && m.isQuiet() && m.maySkipFlushes() &&
		!slices.ContainsFunc(m.peers, resyncing) {
		t.flags, t.predicted = t.flags|FUA, true
	}
}

// markUnflushed records that a replica in the effective set may have a write that no flush so far covers.
func (m *Member) markUnflushed() {
	if m.term != nil && !mutation.Off(mutation.ReplicaTracksCaches) {
		m.term.flushes.changes++
	}
}

// isDurable reports whether a successful operation leaves nothing in a write cache.
func isDurable(k Kind, flags uint8) bool { return k == Write && flags&FUA != 0 }

// beginNextFlush begins the waiting flush if it is its turn.
func (m *Member) beginNextFlush() {
	f := &m.term.flushes
	if t := f.next; t != nil && !f.batched && len(f.running) == 0 {
		f.next = nil
		m.flush(t)
	}
}

// flush begins a flush on every replica in the effective set.
func (m *Member) flush(t *task) {
	if m.health.flushErr != nil { // this is the last replica; see stepDown
		m.answer(t, m.health.flushErr)
		m.freeTask(t)
		return
	}
	f := &m.term.flushes
	f.running = append(f.running, t)
	m.mirrorFlush()
	t.sent, t.seq = self, f.changes+1
	m.runTaskAction(Action{Kind: Flush}, t, (*Member).localFlushDone)
	m.advanceFlushes()
}

// localFlushDone handles the result of a flush of the primary's own store.
func (m *Member) localFlushDone(t *task, r Result) {
	if r.Err != nil && (!t.canceled || !mutation.Off(mutation.ReplicaCountsLateFlush)) {
		m.failFlush(r.Err)
	}
	switch {
	case t.canceled:
		m.answer(t, ErrNotServing)
	case r.Err == nil, mutation.Off(mutation.ReplicaAnswersFailures):
		t.acks |= self
		m.advanceFlushes()
	case m.isLastResort():
		t.canceled = true // ignore later responses from a joining replica
		m.answer(t, r.Err)
		f := &m.term.flushes
		f.running = slices.DeleteFunc(f.running, func(o *task) bool { return o == t })
		m.beginNextFlush()
	default:
		m.term.mustStepDown = true
	}
}

// advanceFlushes sends the running flushes to the replicas that have not received them, and completes
// the flushes that all replicas have acknowledged.
func (m *Member) advanceFlushes() {
	tm := m.term
	f := &tm.flushes
	if len(f.running) == 0 {
		return
	}
	for _, t := range f.running {
		for _, p := range m.peers {
			if p.mode >= following && tm.effective&^t.sent&p.bit != 0 {
				m.sendFlush(p, t)
			}
		}
	}
	f.running = slices.DeleteFunc(f.running, func(t *task) bool {
		if t.acks&tm.effective != tm.effective || tm.installed&tm.effective != tm.effective || !m.hasLease() {
			return false
		}
		f.covered = max(f.covered, t.seq)
		m.answer(t, m.checkMinimum(t.kind))
		return true
	})
	m.beginNextFlush()
	if f.idle() && tm.phase == handingOver {
		m.needControl = true
	}
}

func (m *Member) sendFlush(p *peer, t *task) {
	t.sent |= p.bit
	m.sendRequest(p, Message{Type: MsgAsk, Kind: Flush}, func(a *Message) {
		switch {
		case t.canceled:
		case a == nil:
			t.sent &^= p.bit // resend if the replica returns before this flush completes
		default:
			t.acks |= p.bit
			m.advanceFlushes()
		}
	})
}
