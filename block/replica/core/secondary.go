package core

import (
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// This file implements the secondary role. A secondary accepts requests from one stream at a time,
// that of the process that installed the epoch. Overlapping writes reach the store in arrival
// order.

// Message flags.
const (
	flagSuspect  uint8 = 1 << iota // the replica may have lost acknowledged writes (SAFETY §1.20)
	flagBlank                      // the replica is empty or from another lineage
	flagContinue                   // Install: the same term continues, so nothing is in doubt
	flagBroken                     // the store is failing; in a Release, another replica must take over
	flagFull                       // Ack: the store has no space for the write
	flagComplete                   // Ask for a flush: the replica has received everything it was missing
	flagPartial                    // Ack: ErrPartialWrite; since FormatWithHoles
)

// secondaryState is the state of a replica that follows a primary.
type secondaryState struct {
	primary  *peer     // primary is the replica being followed, or nil if its stream is closed
	deferred []Message // deferred holds messages from primary until its Install has completed
	grants   []grant   // grants lists the leases granted by this replica that may still be valid

	lastPrimary LastPrimary // lastPrimary is State.LastPrimary
}

// promise is an epoch that this replica is about to promise, after which it rejects older epochs.
type promise struct {
	from     *peer // nil if this replica is the primary
	cfg      Config
	sameTerm bool // flagContinue
	running  bool
}

// isFromPrimary reports whether a message comes from the primary of the installed epoch.
func (m *Member) isFromPrimary(p *peer, msg *Message) bool {
	return m.secondary.primary == p && m.term == nil && msg.Epoch == m.installedConfig.Epoch && msg.Epoch >= m.promised
}

func (m *Member) refuse(p *peer) {
	m.send(p, Message{Type: MsgRefuse, Epoch: max(m.promised, m.record.Epoch)})
}

// handleInstall starts rejecting requests from older epochs. persistPromise continues once the
// store has drained (SAFETY §1.9).
func (m *Member) handleInstall(p *peer, msg *Message) {
	c := msg.Config
	if c == nil || c.Primary != p.node || c.Incarnation != p.incarnation || c.Epoch < m.promised ||
		c.Epoch < m.record.Epoch && (c.Primary != m.record.Primary || c.Incarnation != m.record.Incarnation) {
		m.refuse(p)
		return
	}
	if m.Rejects(c.Lineage) {
		return
	}
	m.applyRecord(*c)
	m.receiveAges(c, msg.Ranges)
	goesOn := msg.Flags&flagContinue != 0
	if m.term != nil || goesOn && m.secondary.primary != p {
		m.refuse(p)
		return
	}
	m.promised = c.Epoch
	m.promotion.primarySeenAt = m.now
	if !goesOn {
		if m.mustDrain(c) {
			m.cancelTasks()
		}
		m.secondary.deferred = nil
	}
	m.secondary.primary = p
	m.pendingPromise = &promise{from: p, cfg: c.Clone(), sameTerm: goesOn}
	m.needControl = true
}

// mustDrain reports whether older I/O must complete before c is promised.
func (m *Member) mustDrain(c *Config) bool {
	if c.InSync(m.opts.Node) {
		return !mutation.Off(mutation.ReplicaDrains)
	}
	return !mutation.Off(mutation.ReplicaRejoinPromises)
}

// persistPromise persists the epoch once no older write is in progress in the store. Otherwise a
// slow write from the old epoch could overwrite a write from the new one. The ranges in doubt are
// reported only after that.
func (m *Member) persistPromise() {
	s := m.pendingPromise
	if s == nil || s.running || m.health.failure != "" && s.from == nil && !m.term.failingAtStart && !m.isOnlyInSync() {
		return
	}
	if m.health.failure != "" && s.from != nil {
		m.pendingPromise = nil
		m.send(s.from, Message{Type: MsgInstalled, Epoch: s.cfg.Epoch, Err: m.health.failure})
		m.processDeferred()
		return
	}
	if m.mustDrain(&s.cfg) && (m.actions.writing > 0 || s.sameTerm && m.tasks.locks.n > 0) {
		return
	}
	s.running = true
	if m.installedConfig.Size < s.cfg.Size { // also true for a new replica, which was created under an older record
		m.runAction(Action{Kind: Grow, Len: s.cfg.Size}, func(r Result) {
			if r.Err != nil {
				m.fail("cannot grow the backing store", r.Err)
			}
			s.running = r.Err != nil && s.from == nil // a primary has no peer to notify, so its promise stays pending
			if m.pendingPromise == s && r.Err == nil {
				m.installedConfig.Size = s.cfg.Size
			}
			m.needControl = true
		})
		return
	}
	flags := m.statusFlags()
	if m.lineage != "" && m.lineage != s.cfg.Lineage {
		flags |= flagBlank // replicas of different lineages never mix (SAFETY §1.25)
	}
	if !s.sameTerm {
		m.moveRingToDoubts()
	}
	next := Holder{}
	if s.from != nil {
		next = Holder{s.from.node, s.from.incarnation}
	}
	p := &Persist{Promised: s.cfg.Epoch, Lineage: m.lineageAfter(s), Config: &s.cfg, Granted: m.leaseHolders(next),
		GrantedTTL: m.grantedTTL(), Sync: true}
	m.updateDirtyMaps(&s.cfg, !s.sameTerm, p)
	if s.from == nil && m.beginsLineage(&s.cfg) {
		m.markOthers(&s.cfg, p)
	}
	m.installedConfig, m.lineage, m.promised = s.cfg.Clone(), p.Lineage, s.cfg.Epoch
	m.persist(p, func(r Result) {
		if r.Err != nil {
			m.fail("cannot write the new epoch to the replica's metadata", r.Err)
		}
		if m.pendingPromise != s {
			return
		}
		m.pendingPromise, m.needControl = nil, true
		if s.from == nil {
			if tm := m.term; tm != nil && r.Err == nil {
				tm.phase, tm.began = connecting, m.now
				tm.installed |= self
			}
			return
		}
		a := Message{Type: MsgInstalled, Epoch: s.cfg.Epoch, LSN: m.writes.commit, Flags: flags, Err: m.health.failure,
			Seq: m.ages.own}
		if !s.sameTerm {
			a.Ranges = m.uncommittedRanges()
		}
		m.send(s.from, a)
		m.processDeferred()
	})
}

// processDeferred processes the messages that the primary sent after its Install.
func (m *Member) processDeferred() {
	held := m.secondary.deferred
	m.secondary.deferred = nil
	for i := range held {
		if m.pendingPromise != nil {
			m.secondary.deferred = append(m.secondary.deferred, held[i:]...)
			return
		}
		if m.secondary.primary == nil {
			return
		}
		m.receive(m.secondary.primary, &held[i])
	}
}

// handleWrite queues a write for its range lock and then for the store.
func (m *Member) handleWrite(p *peer, msg *Message) {
	if !m.isFromPrimary(p, msg) {
		m.refuse(p)
		return
	}
	t := m.newTask()
	t.kind, t.flags, t.data, t.from, t.lsn = msg.Kind, msg.Flags, msg.Data, p, msg.LSN
	t.off, t.end, t.excl = msg.Off, msg.Off+msg.Len, true
	m.handleCommit(msg)
	m.trackWrite(t)
	m.markMissed(t, 0)
	t.run = (*Member).writeLocked
	m.lock(t)
}

// markMissed marks a write in the dirty maps of the replicas that are not in the bit set sent.
func (m *Member) markMissed(t *task, sent uint64) {
	for peer, d := range m.resync.dirtyMaps {
		if sent == 0 || sent&m.peer(peer).bit == 0 {
			d.mark(t.off, t.end)
		}
	}
}

// writeLocked runs when t has acquired its range lock. It submits the write to the store, unless an
// extent is not yet in the durable activity log.
func (m *Member) writeLocked(t *task) {
	t.locked = true
	if t.pendingExtents == 0 {
		m.submitWrite(t)
	}
}

// submitWrite submits a write to the backing store if t holds its range lock.
func (m *Member) submitWrite(t *task) {
	if t.locked {
		m.runTaskAction(Action{Kind: t.kind, Off: t.off, Len: t.end - t.off, Flags: t.flags, Data: t.data}, t,
			(*Member).storeWriteDone)
	}
}

// storeWriteDone handles the local store's result for a write.
func (m *Member) storeWriteDone(t *task, r Result) {
	if t.from == nil {
		m.primaryWriteDone(t, r)
		return
	}
	if r.Err != nil && !refused(r.Err) {
		m.fail("the backing store failed a write", r.Err)
	}
	if t.canceled {
		return
	}
	m.unlock(t)
	a := Message{Type: MsgAck, Epoch: m.installedConfig.Epoch, LSN: t.lsn, Seq: m.ages.own, Off: m.reportedLatency(r)}
	if r.Err != nil {
		a.Err = r.Err.Error()
		switch {
		case noSpace(r.Err):
			a.Flags = flagFull
		case partial(r.Err) && m.format >= FormatWithHoles:
			a.Flags = flagPartial
		}
	}
	m.send(t.from, a)
	m.freeTask(t)
	if m.pendingPromise != nil {
		m.needControl = true
	}
}

// handleCommit retires the writes that are on every in-sync replica.
func (m *Member) handleCommit(msg *Message) {
	if msg.Commit.Epoch == 0 {
		return
	}
	m.receiveAges(&m.installedConfig, msg.Ranges)
	if m.installedConfig.InSync(m.opts.Node) {
		m.clearDoubts()
		// This must not happen earlier. While the primary is still being promoted, a continued
		// epoch does not show that this replica is complete.
		m.markComplete(func(Result) {})
	}
	m.retire(msg.Commit)
}

// markComplete records that all data that this replica had lost or never had has been copied to it.
// This must be durable before the record lists the replica as in sync, because it may be the only
// replica from then on.
func (m *Member) markComplete(then func(Result)) {
	// A primary that has not seen the unproven record yet cannot vouch for this replica (SAFETY §6.26).
	if !m.health.suspect && !m.health.blank || m.health.failure != "" || IsUnproven(m.ages.inRecord[m.opts.Node]) {
		then(Result{})
		return
	}
	if m.health.blank {
		m.ages.floor = max(m.ages.floor, baseAge(m.installedConfig.Epoch))
	}
	m.health.suspect, m.health.blank = false, false
	m.persist(&Persist{Boot: m.opts.Boot, Sync: true}, then)
}

// handleAsk handles a MsgAsk request from the primary.
func (m *Member) handleAsk(p *peer, msg *Message) {
	if !m.isFromPrimary(p, msg) {
		m.refuse(p)
		return
	}
	a := Message{Type: MsgTell, Epoch: msg.Epoch, Seq: msg.Seq, Kind: msg.Kind, Off: msg.Off, Len: msg.Len}
	tell := func(r Result) {
		if r.Err != nil {
			a.Err = r.Err.Error()
		}
		a.Sums, a.Data, a.Ranges = r.Sums, r.Data, r.Holes
		if m.secondary.primary == p {
			m.send(p, a)
		}
	}
	kind, whole := msg.Kind, msg.Flags&flagComplete != 0
	if kind == Snap {
		m.handleSnap(msg.Off, tell)
		return
	}
	if kind == Flush || kind == Grow {
		m.runAction(Action{Kind: msg.Kind, Len: msg.Len}, func(r Result) {
			if kind == Flush {
				a.Off = m.reportedLatency(r)
			}
			switch {
			case r.Err == nil && whole && m.secondary.primary == p:
				m.markComplete(tell)
				return
			case r.Err == nil:
			case kind == Flush:
				m.failFlush(r.Err)
			default:
				m.fail("cannot grow the backing store", r.Err)
			}
			tell(r)
		})
		return
	}
	// Lock the range, so that the request is ordered after earlier writes to it.
	t := m.newTask()
	t.off, t.end = msg.Off, msg.Off+msg.Len
	t.run = func(m *Member, t *task) {
		m.runTaskAction(Action{Kind: kind, Off: t.off, Len: t.end - t.off}, t, func(m *Member, t *task, r Result) {
			if !t.canceled {
				m.unlock(t)
				tell(r)
			}
		})
	}
	m.lock(t)
}

// handleMap stores the dirty map of another absent replica, because this replica may later be the
// primary that resyncs it.
func (m *Member) handleMap(p *peer, msg *Message) {
	if !m.isFromPrimary(p, msg) {
		m.refuse(p)
		return
	}
	d := m.resync.dirtyMaps[msg.Peer]
	if d == nil {
		d = &dirtyMap{}
		m.resync.dirtyMaps[msg.Peer] = d
	}
	d.since = msg.LSN.Epoch
	d.markAll(msg.Ranges)
	seq, epoch := msg.Seq, msg.Epoch
	m.persist(&Persist{Mark: []Mark{{Peer: msg.Peer, Since: d.since, Ranges: msg.Ranges}}, Sync: true}, func(r Result) {
		a := Message{Type: MsgTell, Epoch: epoch, Seq: seq}
		if r.Err != nil {
			a.Err = r.Err.Error()
		}
		if m.secondary.primary == p {
			m.send(p, a)
		}
	})
}
