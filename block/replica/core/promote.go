package core

import (
	"cmp"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// This file implements promotion. A compare-and-set on the volume record selects the primary. The
// winner may serve only after it has promised the epoch, every other in-sync replica has promised
// it, all possible differences between them are reconciled, and every lease that the winner granted
// has expired. Because the old primary needs a lease from each replica, it has stopped by then,
// even if it does not know about the promotion (SAFETY §1.13).
//
// A new process on the same node, and a primary whose lease expired, go through the same steps. A
// process never acts under an epoch in which another process has acted, or in which it has already
// stopped once (SAFETY §1.12).

// promotionStagger staggers the promotion requests of successive in-sync replicas. The first
// replica has usually won before the next one tries.
const promotionStagger = 300 * time.Millisecond

// yieldTime is how long a restarted primary with more than Options.ShortLog extents in its log lets
// the other replicas take over. It would have to compare its whole log before it serves, whereas a
// replica that kept running can serve at once.
const yieldTime = time.Second

// promotionState determines when this replica requests promotion, and when it hands over.
type promotionState struct {
	// primarySeenAt is when a primary was last seen. The takeover timeout counts from this time.
	primarySeenAt env.Boot
	// primaryDead is set once Attest has shown that the primary's process is dead.
	primaryDead bool
	// release is the MsgRelease with which the primary gave up its lease, or nil.
	release *Message
	// notBefore is the earliest time to request promotion.
	notBefore env.Boot
	// yields is set if yieldTime has yet to begin, which it does when Attest lists this process.
	yields bool
	// lastEpochLed is the highest epoch in which this process acted as the primary. A new term
	// needs a higher epoch.
	lastEpochLed uint64
	// handedOver is set from a handover until the record names another primary or a term begins.
	handedOver bool
	// retryHandoverAt is the earliest time to retry a handover that was not accepted. It is 0 before the first attempt.
	retryHandoverAt env.Boot
	// handoverSuspended is set while no handover may begin; see SuspendHandover.
	handoverSuspended bool
	// resigns is set while this replica declines to be the primary; see Resign.
	resigns bool
}

// phase is the stage that a term has reached.
type phase uint8

const (
	promising   phase = iota // older I/O drains and the epoch is persisted
	connecting               // the other in-sync replicas promise the epoch
	reconciling              // differences are reconciled and earlier grants expire
	serving
	handingOver // accepts no new requests before handing over to the preferred primary
)

// term is one period as the primary. It starts when the record names this process.
type term struct {
	phase          phase
	began          env.Boot
	firstEpoch     uint64 // its first epoch
	resumed        bool   // all replicas lost power, and the best one continues
	failingAtStart bool   // the store is failing, but no replica was better when the term began
	mustStepDown   bool   // the local store failed an operation that succeeded on other replicas
	effective      uint64 // effective set: replicas whose acks are required (see updateEffectiveSet)
	installed      uint64 // replicas that have promised the record's epoch
	doubts         []Range
	toCompare      int64 // bytes that reconcile has found in doubt, summed over the other replicas

	// window holds the writes that some replica may be missing, in LSN order. The LSN.N of
	// window[head] is first.
	window []*task
	head   int
	first  uint64
	lastN  uint64 // LSN.N of the last write

	hasRefusedWrites bool // some replica has refused a write

	flushes  flushState
	snap     *task   // the snapshot that is being cut, or nil
	reads    []*task // completed reads that await confirmation
	requests []peerRequest

	beacon       uint64   // sequence number of the last beacon
	beaconSentAt env.Boot // when the last beacon was sent
	ackedBeacon  uint64   // latest beacon that all replicas acknowledged
	neededBeacon uint64   // lowest beacon that confirms all reads so far
	leaseEnd     env.Boot

	grown      int64  // size reached by the stores of the replicas in sized
	sized      uint64 // bit set of replicas
	growing    bool
	retryGrow  env.Boot
	handoverAt env.Boot

	pressure backPressure // pressure slows the hosts down for a returning replica
}

// maybeRequestPromotion requests promotion if this replica may and should become the primary.
func (m *Member) maybeRequestPromotion() {
	if m.term != nil || m.pendingCAS != nil || m.pendingPromise != nil || !m.attested || m.health.blank ||
		!m.record.InSync(m.opts.Node) {
		return
	}
	// The only in-sync replica continues regardless of its condition.
	doubtful := !m.isOnlyInSync() && (m.health.suspect || m.health.failure != "")
	if doubtful && m.health.failure != "" && !m.isBestImpaired() {
		return
	}
	mine := m.record.Primary == m.opts.Node
	if mine && m.record.Epoch > m.promotion.lastEpochLed && (m.record.Incarnation == m.opts.Incarnation ||
		mutation.Off(mutation.ReplicaNewEpoch) && m.record.Incarnation != "") {
		m.startTerm()
		return
	}
	if m.now < m.promotion.notBefore || m.promotion.resigns {
		return
	}
	c := m.record.Clone()
	c.Epoch++
	switch {
	case doubtful:
		// Another replica may have promoted itself first. It gets the same timeout as any primary.
		if !m.isBestImpaired() || !mine && m.now < m.takeoverTime() {
			return
		}
	case mine:
	case m.promotion.release != nil:
		if m.promotion.release.Flags&flagBroken != 0 {
			c = m.record.without(m.record.Primary)
		}
	case m.now >= m.takeoverTime():
		// The old primary may be able to repair unverified data. The term drops it if it stays away.
		if !m.writes.unsure {
			c = m.record.without(m.record.Primary)
		}
	default:
		return
	}
	if m.beginsLineage(&m.record) {
		c = m.withoutOthers()
	}
	c.Primary, c.Incarnation = m.opts.Node, m.opts.Incarnation
	if mutation.Off(mutation.ReplicaPromisesLate) {
		m.promised = c.Epoch
		m.persist(&Persist{Promised: c.Epoch, Sync: true}, nil)
	}
	m.requestCAS(c, true)
}

// takeoverTime returns when this replica may request to replace an unresponsive primary. There is
// no grace period if the primary's process is dead, but the candidates are still staggered.
func (m *Member) takeoverTime() env.Boot {
	rank := 0
	for _, n := range m.record.ISR {
		if n == m.opts.Node {
			break
		}
		if n != m.record.Primary {
			rank++
		}
	}
	if m.record.Preferred == m.opts.Node {
		rank = 0
	}
	d := time.Duration(rank) * promotionStagger
	if m.promotion.primaryDead {
		return m.promotion.primarySeenAt.Add(d)
	}
	return m.promotion.primarySeenAt.Add(m.grantTimeout() + d)
}

// startTerm starts a term after the record has named this process as the primary.
func (m *Member) startTerm() {
	m.cancelTasks()
	m.secondary.primary, m.secondary.deferred, m.promotion.handedOver = nil, nil, false
	m.promotion.lastEpochLed = m.record.Epoch
	m.term = &term{began: m.now, firstEpoch: m.record.Epoch, resumed: m.health.suspect,
		failingAtStart: m.health.failure != ""}
	yields := m.isOutnumbered()
	for _, p := range m.peers {
		p.mode, p.failed, p.retryAt, p.resync, p.granted = away, yields && m.isContested(p), 0, nil, 0
		p.failures = resyncFailures{}
	}
	m.pendingPromise = &promise{cfg: m.record.Clone()}
	m.updateEffectiveSet()
	m.needControl = true
}

// endTerm ends the term. Another replica may or may not have become the primary.
func (m *Member) endTerm() {
	tm := m.term
	// Writes in flight to a replica outside the in-sync set may never arrive, so mark them dirty.
	// This replica may also lead the next term, which reconciles only the in-sync replicas.
	for _, t := range tm.window[tm.head:] {
		m.markMissed(t, t.acks)
	}
	m.cancelTasks()
	m.term = nil
	if m.pendingPromise != nil && m.pendingPromise.from == nil {
		m.pendingPromise = nil
	}
	for _, p := range m.peers {
		p.mode, p.resync = away, nil
	}
	if tm.phase >= serving {
		m.ready().Reset = true
	}
	if m.pendingCAS != nil && !m.pendingCAS.promotion {
		m.pendingCAS = nil // the record will show its outcome
	}
	m.promotion.primarySeenAt = m.now
	m.needControl = true
}

// advanceTerm advances the term.
func (m *Member) advanceTerm() {
	tm := m.term
	if tm.phase >= serving && !m.hasLease() {
		m.endTerm()
		return
	}
	if tm.hasRefusedWrites {
		m.handleRefusedWrites()
	}
	if m.health.failure != "" && m.stepDown() {
		return
	}
	m.installOnInSync()
	switch tm.phase {
	case connecting:
		if tm.installed&tm.effective == tm.effective {
			tm.phase = reconciling
			m.reconcile()
			m.sendBeacon()
		}
	case serving:
		if m.handover(); m.term == tm && tm.phase == serving {
			m.advanceResync()
			m.grow()
		}
	case handingOver:
		m.handover()
	}
	if m.term != tm {
		return
	}
	if tm.phase == reconciling {
		m.maybeStartServing()
	}
	m.updateBackPressure()
	m.propose()
}

// installOnInSync installs the epoch on each connected in-sync replica that does not have it yet.
func (m *Member) installOnInSync() {
	tm := m.term
	if tm.phase < connecting || tm.phase >= serving {
		return
	}
	for _, p := range m.peers {
		if m.record.InSync(p.node) && p.mode == away && p.up && p.hasStatus && !p.failed {
			p.mode, p.since = installing, m.now
			m.sendInstall(p, 0)
		}
	}
}

func (m *Member) sendInstall(p *peer, flags uint8) {
	c := m.record.Clone()
	p.agesRev = 0 // resend all ages, because the stream may be new or the replica order different
	m.send(p, Message{Type: MsgInstall, Epoch: c.Epoch, Flags: flags, Config: &c, Ranges: m.changedAges(p)})
}

// handleInstalled handles a replica's confirmation that it has promised the epoch.
func (m *Member) handleInstalled(p *peer, msg *Message) {
	tm := m.term
	if tm == nil || msg.Epoch != m.record.Epoch || p.mode == away {
		return
	}
	if msg.Err != "" {
		m.dropPeer(p, msg.Err, failedPeerDelay)
		return
	}
	m.needControl = true
	if p.mode == installing {
		m.checkReturningAge(p, msg)
		if !m.record.InSync(p.node) {
			tm.installed |= p.bit
			m.startResync(p, msg)
			return
		}
		// A replica that is empty or has lost acknowledged writes is not in sync, regardless of the
		// record. It is dropped and rejoins like an absent replica.
		if msg.Flags&flagBlank != 0 || msg.Flags&flagSuspect != 0 && !tm.resumed {
			why := "the replica may have lost unflushed writes in a power loss or a failed flush"
			if p.rolledBack {
				why = reasonRolledBack
			}
			m.dropPeer(p, why, 0)
			return
		}
		if m.servesSoonerWithout(msg.Ranges) {
			m.dropPeer(p, "the replica has restarted and is compared in the background", 0)
			return
		}
		p.mode = inSync
		tm.doubts = append(tm.doubts, msg.Ranges...)
	}
	tm.installed |= p.bit
	m.recheckWaiting()
}

// servesSoonerWithout reports whether this replica is healthy and has little to compare, whereas an
// in-sync replica with the given ranges in doubt would add a long comparison. A replica that cannot
// verify its own data needs the others to repair it.
func (m *Member) servesSoonerWithout(doubts []Range) bool {
	long := func(rs []Range) bool {
		var n int64
		for _, r := range rs {
			n += r.Len
		}
		return n > int64(m.opts.ShortLog)*ExtentSize
	}
	own := m.uncommittedRanges()
	return m.statusFlags() == 0 && m.health.failure == "" && !m.writes.unsure && !long(own) &&
		long(subtract(doubts, own))
}

// reconcile starts to resolve all possible differences between the in-sync replicas before the
// first read. Afterwards, an unacknowledged write is either on all of them or on none.
func (m *Member) reconcile() {
	tm := m.term
	tm.doubts = union(append(tm.doubts, m.uncommittedRanges()...))
	for _, p := range m.peers {
		if p.mode == inSync && !mutation.Off(mutation.ReplicaReconciles) {
			p.resync = &resyncAttempt{work: &dirtyMap{}}
			p.resync.work.markAll(tm.doubts)
			tm.toCompare += int64(p.resync.work.n) * ChunkSize
		}
	}
}

// comparison returns State.Comparison.
func (m *Member) comparison() (c Comparison) {
	if m.term.phase != reconciling {
		return c
	}
	for _, p := range m.peers {
		if p.mode == inSync && p.resync != nil {
			c.Left, c.Holes = c.Left+int64(p.resync.work.n)*ChunkSize, c.Holes+p.resync.holes
		}
	}
	c.Done = max(0, m.term.toCompare-c.Left)
	return c
}

// maybeStartServing starts serving once reconciliation is complete and there is nothing left to
// wait for.
func (m *Member) maybeStartServing() {
	tm := m.term
	equal := true
	for _, p := range m.peers {
		if p.mode == inSync && p.resync != nil {
			if p.resync.done() {
				p.resync = nil
			} else {
				m.continueResync(p, 8<<20)
				equal = false
			}
		}
	}
	if !equal {
		return
	}
	if tm.installed&tm.effective != tm.effective || m.grantsExpireAt() > m.now {
		return
	}
	if m.now >= tm.leaseEnd {
		if tm.beacon == tm.ackedBeacon || m.now >= tm.beaconSentAt.Add(m.opts.Beacon) {
			m.sendBeacon()
		}
		return
	}
	tm.phase = serving
	m.clearDoubts()
	m.retire(LSN{m.record.Epoch, tm.lastN})
	p := &Persist{Granted: []Holder{}, Commit: m.writes.commit}
	if m.health.suspect {
		m.health.suspect = false
		if m.health.flushErr == nil {
			p.Boot, p.Sync = m.opts.Boot, true
		}
	}
	m.persist(p, nil)
	m.leaseIncarnation++
	r := m.ready()
	r.Reset, r.PowerLost = true, tm.resumed || m.health.flushErr != nil
	m.sendBeacon()
	m.needControl = true
}

// stepDown gives the volume up to another replica after the local one has failed, and reports
// whether it did so. The last replica continues to serve and returns the store's errors to the
// client.
func (m *Member) stepDown() bool {
	if m.isLastResort() && !m.term.mustStepDown {
		return false // even while another replica is joining; it can take over once it is in sync
	}
	for _, p := range m.peers {
		if p.mode == inSync {
			m.send(p, Message{Type: MsgRelease, Epoch: m.record.Epoch, Commit: m.visibleCommit(), Flags: flagBroken})
		}
	}
	m.endTerm()
	return true
}

// SuspendHandover sets whether the primary keeps the volume although the record prefers another
// replica. It takes effect at the next event, and does not stop a handover that has begun.
func (m *Member) SuspendHandover(on bool) { m.promotion.handoverSuspended = on }

// Resign sets whether this replica declines to be the primary. A primary then hands over to any in-sync
// replica, and keeps the volume only if there is none. It takes effect at the next event.
func (m *Member) Resign(on bool) {
	m.needControl = m.needControl || on != m.promotion.resigns
	m.promotion.resigns = on
}

// successor returns the replica to which the primary should hand over, or nil. Without a preference, that is
// the one that would take over first after a failure.
func (m *Member) successor() *peer {
	candidates := []string{m.record.Preferred}
	if m.promotion.resigns {
		candidates = append(candidates, m.record.ISR...)
	}
	for _, node := range candidates {
		if node != m.opts.Node && m.record.InSync(node) && m.peer(node).mode == inSync {
			return m.peer(node)
		}
	}
	return nil
}

// These are the times between the starts of two attempts of a handover.
const (
	firstHandoverRetryLeases = 3
	handoverRetry            = time.Minute
)

// handover transfers the volume to the successor. This replica stops accepting requests,
// completes those in progress, and sends a release. The new primary then does not have to wait for
// leases to expire.
func (m *Member) handover() {
	tm := m.term
	if tm.phase == serving {
		if m.pendingCAS != nil || m.now < m.promotion.retryHandoverAt || m.promotion.handoverSuspended && !m.promotion.resigns {
			return
		}
		if m.successor() == nil {
			return
		}
		// Each attempt resets the sessions, so only the first one is repeated soon. Its successor may merely have stalled.
		pause := handoverRetry
		if m.promotion.retryHandoverAt == 0 {
			pause = min(firstHandoverRetryLeases*m.ttl, pause)
		}
		tm.phase, m.promotion.retryHandoverAt = handingOver, m.now.Add(pause)
		tm.handoverAt = m.now
		m.sendBeacon()
	}
	if p := m.successor(); p != nil && tm.head == len(tm.window) && tm.flushes.idle() && len(tm.reads) == 0 &&
		m.tasks.locks.n == 0 {
		m.send(p, Message{Type: MsgRelease, Epoch: m.record.Epoch, Commit: m.visibleCommit()})
		m.endTerm()
		m.promotion.handedOver, m.promotion.notBefore = true, m.now.Add(m.ttl)
	} else if m.now >= tm.handoverAt.Add(m.ttl+m.actions.progress.recent(tm.handoverAt)) || p == nil {
		tm.phase = serving // abort the handover and keep the sessions
	}
}

func (m *Member) role() (Role, string) {
	switch tm := m.term; {
	case m.record.UUID == "":
		return Standby, "the volume's configuration has not been received yet"
	case !m.record.InSync(m.opts.Node) && m.record.Other(m.opts.Node) == nil:
		return Removed, "this node is not one of the volume's replicas"
	case m.health.failure != "":
		switch {
		case tm == nil || tm.phase != serving:
		case m.health.flushErr != nil:
			return Serving, m.health.failure + "; all further flushes fail until clusterd's storage worker is restarted"
		default:
			return Serving, m.health.failure
		}
		return Suspended, m.health.failure + m.waitingForSuffix()
	case tm != nil && tm.phase == serving:
		return Serving, ""
	case tm != nil && tm.phase == handingOver:
		return Handing, "handing over to " + cmp.Or(m.record.Preferred, "another replica")
	case tm != nil:
		return Promoting, [...]string{
			promising:   "waiting for earlier I/O on the backing store to complete",
			connecting:  "waiting for the other in-sync replicas",
			reconciling: "reconciling the replicas and waiting for the previous primary's lease to expire",
		}[tm.phase]
	case m.health.blank && m.ages.rolledBack && m.record.InSync(m.opts.Node):
		return Suspended, reasonRolledBack +
			"; another in-sync replica must become the primary, or you can run clusteradm volume recover"
	case m.health.blank && m.record.InSync(m.opts.Node):
		return Suspended, "the replica is empty; another in-sync replica must become the primary, " +
			"or you can run clusteradm volume recover"
	case m.health.suspect && m.record.InSync(m.opts.Node):
		return Suspended, "the replica may have lost unflushed writes in a power loss or a failed flush" +
			m.waitingForSuffix()
	case m.record.Primary == m.opts.Node && !m.attested:
		return Promoting, "waiting for the cluster to register this storage worker"
	case m.record.Primary == m.opts.Node && m.promotion.resigns:
		return Standby, "resigned because this node has lost its lease and its hosts"
	case m.record.Primary == m.opts.Node && m.promotion.handedOver && m.now < m.promotion.notBefore:
		return Standby, "handed over to " + m.record.Preferred
	case m.record.Primary == m.opts.Node && m.promotion.lastEpochLed < m.record.Epoch:
		return Recovering, "requesting a new epoch because the storage worker has just started"
	case m.record.Primary == m.opts.Node:
		return Recovering, "requesting a new epoch because the lease ended"
	}
	return Standby, ""
}

// State returns the status of the replica.
func (m *Member) State() State {
	s := State{
		Epoch:    m.record.Epoch,
		Lease:    m.leaseIncarnation,
		Suspect:  m.health.suspect || m.health.flushErr != nil,
		Blank:    m.health.blank,
		Partial:  m.installedConfig.UUID != "" && !m.installedConfig.InSync(m.opts.Node),
		Failed:   m.health.failure != "" && !m.health.temporary,
		Repaired: m.verification.repaired,
	}
	members := m.record.Members()
	s.LastPrimary, s.BelowMinimum, s.SlowDisks = m.secondary.lastPrimary, m.checkMinimum(Write) != nil, m.slowDisks(members)
	if s.Role, s.Why = m.role(); s.Role == Suspended {
		s.Commit = m.writes.commit
	}
	if m.term != nil {
		s.LeaseEnd, s.Comparison = m.term.leaseEnd, m.comparison()
	}
	for _, n := range members {
		if n == m.opts.Node {
			continue
		}
		if s.Peers == nil {
			s.Peers = make([]PeerState, 0, len(members)-1)
		}
		p := m.peer(n)
		ps := PeerState{Node: n, InSync: m.record.InSync(n), Connected: p.up,
			Syncing: p.mode == following || p.mode == joining, Done: p.done, Sent: p.sent, Repaired: p.repaired}
		ps.Failures, ps.LastError = m.reportedFailures(p)
		if p.resync != nil {
			ps.Unread, ps.Holes = p.resync.unread, p.resync.holes
		}
		if d := m.resync.dirtyMaps[n]; d != nil {
			ps.Dirty = int64(d.n) * ChunkSize
		}
		s.Peers = append(s.Peers, ps)
	}
	if s.Role == Serving && s.Why == "" {
		for _, p := range m.peers {
			if !m.record.InSync(p.node) && p.reason != "" && m.record.Other(p.node) != nil {
				// The leader, which may run an older release, parses this prefix.
				s.Why = fmt.Sprintf("%s is not in sync: %s", p.node, p.reason)
			}
		}
	}
	return s
}
