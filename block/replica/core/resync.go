package core

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// This file implements resync. A returning replica first promises the epoch, so that no older write
// can be applied to it (SAFETY §1.10). The dirty map that every in-sync replica keeps for it shows
// what it is missing. Its own activity log shows where it may have data that no other replica has.
// Both sets of ranges are compared and the differences are copied. Meanwhile it receives new
// writes, but its acks are not required.
//
// When nothing is left to copy, its acks become required, it receives the dirty maps of other
// absent replicas, and it flushes. Only then is it added to the in-sync set in the record.

// resyncUnit is the number of bytes compared at a time. Writes to that range wait while the local
// store reads it.
const resyncUnit = 4 * ChunkSize

// resyncState is the part of the resync state that outlives a single attempt.
type resyncState struct {
	// dirtyMaps holds, by node, the chunks that each replica outside the in-sync set is missing.
	dirtyMaps map[string]*dirtyMap
	// window limits the bytes that a resync has in flight; see SetResync.
	window int64
	// allCopied lists the ranges copied by any resync. Only mutation tests use it.
	allCopied []Range
}

// advanceResync resyncs the replicas outside the in-sync set, one at a time.
func (m *Member) advanceResync() {
	busy := false
	for _, p := range m.peers {
		if m.record.Other(p.node) == nil {
			continue
		}
		switch p.mode {
		case following:
			busy = true
			switch {
			case m.staysOut(p) && slices.ContainsFunc(m.peers, func(o *peer) bool { return m.awaitsResync(o) && !o.disk.isSlow() }):
				m.dropPeer(p, "the replica's disk is slow, so another replica is resynced first", failedPeerDelay)
			case !p.resync.done():
				m.continueResync(p, m.resync.window)
			case m.staysOut(p):
				p.reason = "the replica's disk is slow"
			case m.now.Sub(env.Boot(p.granted)) < m.opts.TTL/2 && m.sentAllPending(p):
				p.mode, p.barrier = joining, m.term.lastN
				m.updateEffectiveSet()
				m.finishResync(p)
			}
		case joining:
			busy = true
			m.finishResync(p)
		case installing:
			busy = true
		}
	}
	for _, p := range m.peers {
		if !busy && m.awaitsResync(p) {
			busy = true
			p.mode, p.since = installing, m.now
			m.sendInstall(p, 0)
		}
	}
}

// awaitsResync reports whether a resync of p could start now.
func (m *Member) awaitsResync(p *peer) bool {
	return m.record.Other(p.node) != nil && p.mode == away && p.up && p.hasStatus && m.now >= p.retryAt &&
		m.resync.dirtyMaps[p.node] != nil &&
		// a pending CAS may make it in sync, and it must leave the set first
		(m.pendingCAS == nil || !m.pendingCAS.Config.InSync(p.node))
}

// startResync starts the resync of p, which has promised the epoch and reported its ranges in
// doubt.
func (m *Member) startResync(p *peer, msg *Message) {
	d := m.resync.dirtyMaps[p.node]
	d.parked = nil // of an earlier attempt
	if msg.Flags&flagBlank != 0 {
		d.mark(0, m.record.Size)
	}
	d.markAll(msg.Ranges)
	if mutation.Off(mutation.ReplicaCopiesBits) && len(msg.Ranges) == 0 {
		*d = dirtyMap{since: d.since}
	}
	p.mode, p.since, p.granted, p.reason = following, m.now, 0, "resync in progress"
	p.resync, p.done, p.sent, p.finishing, p.ready = &resyncAttempt{work: d}, 0, 0, false, false
	if p.rolledBack {
		p.reason = reasonRolledBack + "; a full resync is in progress"
	}
	m.sendBeacon()
}

// sentAllPending reports whether every unanswered write was sent to p. Otherwise the primary would
// wait for an ack that can never arrive.
func (m *Member) sentAllPending(p *peer) bool {
	tm := m.term
	for _, t := range tm.window[tm.head:] {
		if !t.answered && t.sent&p.bit == 0 {
			return false
		}
	}
	return true
}

// joinAwaitsCommit reports whether a joining replica is waiting for the commit to advance.
func (m *Member) joinAwaitsCommit() bool {
	for _, p := range m.peers {
		if p.mode == joining && !p.finishing {
			return true
		}
	}
	return false
}

// finishResync performs the last steps before a replica that is joining may be added to the in-sync
// set. First, the writes that were acknowledged without it must reach it. Then it receives the
// dirty maps of the other absent replicas. Finally it flushes, because an acknowledged flush must
// hold for every in-sync replica.
func (m *Member) finishResync(p *peer) {
	tm := m.term
	if p.finishing || tm.head < len(tm.window) && tm.first <= p.barrier {
		return
	}
	p.finishing = true
	left := 1
	told := func(a *Message) {
		if a == nil || m.term != tm {
			return
		}
		if left--; left > 0 {
			return
		}
		whole := flagComplete
		if mutation.Off(mutation.ReplicaWholeFirst) {
			whole = 0
		}
		m.sendRequest(p, Message{Type: MsgAsk, Kind: Flush, Flags: whole}, func(a *Message) {
			if a != nil {
				p.ready, m.needControl = true, true
			}
		})
	}
	for _, o := range m.record.Others {
		d := m.resync.dirtyMaps[o.Node]
		if o.Node == p.node || d == nil {
			continue
		}
		rs := d.ranges()
		for first := true; first || len(rs) > 0; first = false {
			n := min(len(rs), 4096)
			left++
			m.sendRequest(p, Message{Type: MsgMap, Peer: o.Node, LSN: LSN{Epoch: d.since}, Ranges: rs[:n:n]}, told)
			rs = rs[n:]
		}
	}
	told(&Message{})
}

// resyncAttempt is the state of one attempt to make a replica equal to the local one. The state is
// discarded with the attempt, and the next attempt starts from the dirty map.
type resyncAttempt struct {
	work        *dirtyMap // chunks to compare and copy
	holesSent   bool      // the first pass, which sends the holes, is complete
	holes       int64     // bytes that the first pass has made equal
	cursor      int64
	units       int      // number of units being compared
	copied      []Range  // ranges cleared in memory but still set in the durable map
	failed      bool     // some chunk of this round could not be copied
	lost        Range    // first range of this round that the local store could not read
	unread      Range    // value of lost in the previous round
	nextRoundAt env.Boot // when the next round begins
	flushing    bool     // a flush from mirrorFlush is outstanding
	pacedUntil  env.Boot // until when the hosts count as slowed down for the replica (backpressure.go)
}

func (s *resyncAttempt) done() bool { return s.work.n == 0 && s.units == 0 }

// continueResync keeps comparisons of up to window bytes in progress.
func (m *Member) continueResync(p *peer, window int64) {
	tm, s := m.term, p.resync
	if !s.holesSent {
		m.sendHoles(p, window)
	}
	for s.holesSent && int64(s.units)*resyncUnit < window && m.now >= s.nextRoundAt {
		first, n := s.work.next(s.cursor, resyncUnit/ChunkSize)
		if n == 0 {
			if s.cursor == 0 || s.units > 0 {
				return // any remaining dirty chunks are in progress
			}
			s.cursor, s.unread, s.lost = 0, s.lost, Range{}
			if s.failed {
				s.failed, s.nextRoundAt = false, m.now.Add(time.Second)
			}
			continue
		}
		s.cursor = first + n
		s.units++
		t := m.newUnit(p, first*ChunkSize, min((first+n)*ChunkSize, m.record.Size))
		if t.off >= t.end {
			s.work.clear(t.off, (first+n)*ChunkSize, 0)
			s.units--
			continue
		}
		t.run = func(m *Member, t *task) {
			own := func(then func([]digest, bool)) { m.localDigests(t, t.whole(), then) }
			m.syncRangeWith(p, t, t.whole(), own, func(differ int64, ok bool) {
				if t.canceled || m.term != tm {
					return
				}
				if !ok || p.resync != s {
					m.finishUnit(p, s, t, 0, false)
					return
				}
				m.trimAfterCopy(p, t, differ, func() { m.finishUnit(p, s, t, differ, true) })
			})
		}
		m.lock(t)
	}
}

// finishUnit ends the comparison of the range of t in the attempt s, which has copied the given bytes.
func (m *Member) finishUnit(p *peer, s *resyncAttempt, t *task, copied int64, ok bool) {
	m.endUnit(t)
	if p.resync != s {
		return // p was dropped in the meantime
	}
	s.units--
	m.needControl = true
	switch r := t.whole(); {
	case !ok:
		s.failed = true
		if s.lost.Len == 0 {
			s.lost = r
		}
	case t.stale: // its chunks stay dirty for the next round
	default:
		p.done, p.sent = p.done+r.Len, p.sent+copied
		s.work.clear(t.off, t.end, m.record.Size)
		m.recordCopied(p, r)
	}
}

// recordCopied records that a range has been copied to p. The durable map is updated later, in
// batches. By then p may have missed a newer write, so only the bits that are still clear in memory
// are cleared on disk.
func (m *Member) recordCopied(p *peer, r Range) {
	s := p.resync
	d := m.resync.dirtyMaps[p.node]
	if d != s.work {
		return // reconciliation: p is in sync and has no dirty map
	}
	all := &s.copied
	if mutation.Off(mutation.ReplicaClearsOwn) {
		all = &m.resync.allCopied
	}
	*all = append(*all, r)
	if len(*all) < m.opts.Copied && d.n > 0 {
		return
	}
	rs := union(*all)
	if !mutation.Off(mutation.ReplicaClearsOwn) {
		rs = d.without(rs)
	}
	*all = nil
	if len(rs) > 0 {
		m.persist(&Persist{Clear: []Mark{{Peer: p.node, Since: d.since, Ranges: rs}}}, nil)
	}
}

// allGrownTo reports whether the store of every replica in the effective set has grown to size.
func (tm *term) allGrownTo(size int64) bool { return tm.grown == size && tm.effective&^tm.sized == 0 }

// grow grows every backing store to the size requested in the record.
func (m *Member) grow() {
	tm := m.term
	want, eff := m.record.Want, tm.effective
	if want <= m.record.Size || tm.allGrownTo(want) || tm.growing || m.now < tm.retryGrow {
		return
	}
	tm.growing = true
	left, ok := 1, true
	done := func(good bool) {
		ok = ok && good
		if left--; left > 0 || m.term != tm {
			return
		}
		tm.growing, m.needControl = false, true
		if ok {
			tm.grown, tm.sized = want, eff
		} else {
			tm.retryGrow = m.now.Add(time.Second)
		}
	}
	for _, p := range m.peers {
		if tm.effective&p.bit != 0 {
			left++
			m.sendRequest(p, Message{Type: MsgAsk, Kind: Grow, Len: want}, func(a *Message) { done(a != nil) })
		}
	}
	m.runAction(Action{Kind: Grow, Len: want}, func(r Result) { done(r.Err == nil) })
}
