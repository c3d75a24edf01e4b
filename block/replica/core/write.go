package core

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// The primary sends each write to its local store and to all replicas in parallel, and acknowledges
// it when the whole effective set has it. A replica that does not accept the write is first removed
// from the in-sync set by a committed change. The write is held until then.

// writeState tracks the writes that may not be on every replica. The primary and the secondaries
// both keep it.
type writeState struct {
	commit LSN         // commit is the LSN up to which every in-sync replica has all writes
	ring   ring        // ring lists the writes after commit, in order
	doubts []Range     // doubts lists the ranges of writes for which no commit will arrive
	log    activityLog // log is the activity log, which covers ring and doubts across a crash
	// unsure is set while doubts includes ranges that the backing store cannot verify.
	unsure bool
}

// peerRequest is an outstanding request to a replica.
type peerRequest struct {
	p    *peer
	seq  uint64
	at   env.Boot       // when it was sent
	then func(*Message) // called with nil if the replica is dropped
}

// failedPeerDelay is how long to wait before retrying a replica that has failed a request.
const failedPeerDelay = 10 * time.Second

// isOnlyInSync reports whether no other replica is in sync according to the committed record. A
// joining replica does not count, because it may still be dropped, together with any data that only
// it has.
func (m *Member) isOnlyInSync() bool { return m.replicaBits(m.record.ISR) == self }

// write starts a write that has acquired its range lock.
func (m *Member) write(t *task) {
	if m.delayIfLogFull(t) {
		return
	}
	m.predictFlush(t)
	t.locked, t.sent = true, self
	m.assignLSN(t)
	m.trackWrite(t)
	for _, p := range m.peers {
		if p.mode >= following {
			t.sent |= p.bit
			m.sendWrite(p, t)
		}
	}
	if len(m.resync.dirtyMaps) > 0 {
		m.markMissed(t, t.sent)
	}
	if t.pendingExtents == 0 {
		m.submitWrite(t)
	}
}

// assignLSN assigns a write its LSN and appends it to the window.
func (m *Member) assignLSN(t *task) {
	tm := m.term
	tm.lastN++
	t.lsn, t.at = LSN{m.record.Epoch, tm.lastN}, m.now
	if tm.head == len(tm.window) {
		tm.first = tm.lastN
		tm.window, tm.head = tm.window[:0], 0
	}
	tm.window = append(tm.window, t)
}

func (m *Member) sendWrite(p *peer, t *task) {
	m.ready().Sends = append(m.ready().Sends, Send{To: p.node, Late: p.mode == following, Msg: Message{
		Type: MsgWrite, Epoch: m.record.Epoch, LSN: t.lsn, Commit: m.visibleCommit(), Ranges: m.changedAges(p),
		Kind: t.kind, Flags: t.flags, Off: t.off, Len: t.end - t.off, Data: t.data,
	}})
}

// primaryWriteDone handles the local store's result for a write on the primary.
func (m *Member) primaryWriteDone(t *task, r Result) {
	if t.canceled {
		if r.Err != nil && !refused(r.Err) {
			m.fail("the backing store failed a write", r.Err)
		}
		m.answer(t, ErrNotServing)
		return
	}
	if r.Err != nil {
		if !t.answered && (noSpace(r.Err) || partial(r.Err) && !m.isLastResort()) {
			t.err = r.Err
			m.refusedBy(self, t, !noSpace(r.Err))
			return
		}
		if !m.isLastResort() {
			// The other replicas have the write, so this replica is the one that must leave.
			m.fail("the backing store failed a write", r.Err)
			m.term.mustStepDown = true
			return
		}
		m.failOnLastReplica(t, r.Err)
	}
	t.acks |= self
	m.maybeAcknowledge(t)
	m.advanceCommit()
}

// failOnLastReplica completes a write that failed on the only in-sync replica. The replica
// continues to serve, and the error shows the client that the range's contents are undefined. Other
// replicas that received the write are resynced to match.
func (m *Member) failOnLastReplica(t *task, err error) {
	m.answer(t, err)
	for _, d := range m.resync.dirtyMaps {
		d.mark(t.off, t.end)
	}
	for _, p := range m.peers {
		if p.mode == joining {
			m.dropPeer(p, "the only in-sync replica failed a write", 0)
		}
	}
}

// failUnsubmitted fails a write that could not be submitted to the store.
func (m *Member) failUnsubmitted(t *task, err error) {
	if t.from == nil {
		m.primaryWriteDone(t, Result{Err: err})
		return
	}
	t.canceled = true // it may still wait for its range lock, which it keeps until the primary closes the stream
	m.send(t.from, Message{Type: MsgAck, Epoch: m.installedConfig.Epoch, LSN: t.lsn, Err: err.Error()})
}

// handleAck handles a replica's response to a write.
func (m *Member) handleAck(p *peer, msg *Message) {
	m.recordPeerAge(p.node, msg.Seq)
	tm := m.term
	if tm == nil || p.mode < following || tm.head == len(tm.window) || msg.LSN.N < tm.first {
		return
	}
	i := tm.head + int(msg.LSN.N-tm.first)
	if i >= len(tm.window) || tm.window[i].lsn != msg.LSN || tm.window[i].sent&p.bit == 0 {
		return
	}
	t := tm.window[i]
	m.recordResponse(p, t.at)
	if t.sent&self != 0 {
		p.disk.record(t.kind, t.flags, time.Duration(msg.Off))
	}
	if msg.Err != "" {
		switch {
		case msg.Flags&(flagFull|flagPartial) != 0 && tm.effective&p.bit != 0 && !t.answered:
			m.refusedBy(p.bit, t, msg.Flags&flagPartial != 0)
		case t.sent&self != 0 && p.mode == following &&
			(msg.Flags&flagPartial != 0 || msg.Flags&flagFull != 0 && !p.resync.holesSent):
			m.leaveToResync(p, t)
		default:
			m.dropPeer(p, msg.Err, failedPeerDelay)
		}
		return
	}
	t.acks |= p.bit
	m.maybeAcknowledge(t)
	m.advanceCommit()
}

// maybeAcknowledge acknowledges a write once the whole effective set has it and has promised the
// current epoch. Only then do all dirty maps record which replicas are missing it (SAFETY §1.5).
func (m *Member) maybeAcknowledge(t *task) {
	tm := m.term
	if tm == nil || t.canceled || t.repeated {
		return
	}
	if t.refusedBy != 0 {
		if (t.acks|t.refusedBy)&tm.effective == tm.effective && tm.installed&tm.effective == tm.effective {
			tm.hasRefusedWrites, m.needControl = true, true
		}
		return
	}
	if !t.answered && t.acks&tm.effective == tm.effective && tm.installed&tm.effective == tm.effective {
		if !m.hasLease() {
			return
		}
		t.answered = true
		m.unlock(t)
		m.answer(t, m.checkMinimum(t.kind))
	}
	if t.answered && !t.fullyAcked && t.acks&t.sent == t.sent {
		t.fullyAcked = true
		if t.then != nil {
			t.then(true)
			t.then = nil
		}
	}
}

// advanceCommit moves the commit past the writes that all replicas have.
func (m *Member) advanceCommit() {
	tm := m.term
	if tm == nil {
		return
	}
	var last LSN
	for tm.head < len(tm.window) && tm.window[tm.head].fullyAcked {
		t := tm.window[tm.head]
		tm.window[tm.head] = nil
		if !isDurable(t.kind, t.flags) {
			m.markUnflushed()
		}
		last = t.lsn
		tm.head++
		tm.first++
		m.freeTask(t)
	}
	if last.N == 0 {
		return
	}
	m.retire(last)
	if tm.head == len(tm.window) {
		tm.window, tm.head = tm.window[:0], 0
		m.needControl = m.needControl || tm.phase != serving || m.joinAwaitsCommit()
	} else if tm.head > 1024 && tm.head > len(tm.window)/2 {
		n := copy(tm.window, tm.window[tm.head:])
		clear(tm.window[n:])
		tm.window, tm.head = tm.window[:n], 0
	}
}

// recheckWaiting reevaluates all waiting operations after the effective set has changed.
func (m *Member) recheckWaiting() {
	tm := m.term
	for i := tm.head; i < len(tm.window) && m.term == tm; i++ {
		m.maybeAcknowledge(tm.window[i])
	}
	m.advanceCommit()
	if m.term == tm {
		m.advanceFlushes()
		m.completeConfirmedReads()
	}
}

// sendRequest sends a request to a replica. It calls then exactly once, with the response or with
// nil.
func (m *Member) sendRequest(p *peer, msg Message, then func(*Message)) {
	if p.mode == away {
		then(nil) // p was dropped while the request waited for its range lock
		return
	}
	tm := m.term
	m.lastRequestID++ // unique across terms, so that a late response is never mismatched
	msg.Seq, msg.Epoch = m.lastRequestID, m.record.Epoch
	tm.requests = append(tm.requests, peerRequest{p, m.lastRequestID, m.now, then})
	m.send(p, msg)
}

func (m *Member) handleTell(p *peer, msg *Message) {
	tm := m.term
	if tm == nil {
		return
	}
	for i, q := range tm.requests {
		if q.seq != msg.Seq || q.p != p {
			continue
		}
		tm.requests = append(tm.requests[:i], tm.requests[i+1:]...)
		m.recordResponse(p, q.at)
		if msg.Kind == Flush {
			p.disk.record(Flush, 0, time.Duration(msg.Off))
		}
		if msg.Err != "" && msg.Kind != Read && msg.Kind != Sum && msg.Kind != Holes && msg.Kind != Snap {
			q.then(nil)
			m.dropPeer(p, msg.Err, failedPeerDelay)
			return
		}
		q.then(msg)
		return
	}
}

// dropPeer drops a replica until it reconnects. A replica in the record's in-sync set remains in
// the effective set until propose has removed it from the record (SAFETY §1).
func (m *Member) dropPeer(p *peer, why string, pause time.Duration) {
	tm := m.term
	if tm == nil || p.mode == away {
		return
	}
	m.noteLoss(p)
	if p.mode != inSync && !m.record.InSync(p.node) {
		pause = max(pause, m.recordFailedResync(p, why))
	}
	p.mode, p.failed, p.reason, p.retryAt = away, true, why, m.now.Add(pause)
	p.resync, p.finishing, p.ready = nil, false, false
	if p.up {
		// Close the stream, so that writes in flight cannot arrive after newer ones.
		p.up, p.hasStatus = false, false
		m.ready().Drop = append(m.ready().Drop, p.node)
	}
	tm.installed &^= p.bit
	for i := 0; i < len(tm.requests); {
		if q := tm.requests[i]; q.p == p {
			tm.requests = append(tm.requests[:i], tm.requests[i+1:]...)
			q.then(nil)
			i = 0
		} else {
			i++
		}
	}
	d := m.resync.dirtyMaps[p.node]
	for _, t := range tm.window[tm.head:] {
		if t.sent&^t.acks&p.bit == 0 {
			continue
		}
		t.sent, t.refusedBy = t.sent&^p.bit, t.refusedBy&^p.bit
		if d != nil {
			d.mark(t.off, t.end)
		}
		if t.then != nil {
			t.then(false)
			t.then = nil
		}
	}
	m.needControl = true
	m.updateEffectiveSet()
}
