package core

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// The primary requests its lease by sending a beacon to every other replica. A response is a grant
// that lasts for TTL from the time the beacon was sent, on the primary's clock. The granting
// replica does not take over until the grant has expired on its own clock, plus 5% for clock drift
// and a margin for transit time. The lease ends with the earliest grant, so a single missing grant
// ends it (SAFETY §1.13).
//
// A primary on a slow network requests a longer lease. Each replica grants at most its own maximum,
// and states the duration in its grant, so both sides count the same time (SAFETY §1.64).
//
// Only reads need the lease to be safe. Writes do not, because no replica acknowledges a write that
// another term does not know about.

type grant struct {
	Holder
	last env.Boot
	ttl  time.Duration
	dead bool // the cluster state reports that the holder has died
	// released is set when the holder has given up its lease.
	released bool
}

// ended reports whether the holder cannot use the grant, even if it has not expired.
func (g *grant) ended() bool { return g.dead || g.released }

// expiry returns when the grant has certainly expired.
func (g *grant) expiry() env.Boot { return g.last.Add(withMargin(g.ttl)) }

// withMargin returns how long after a grant of ttl it has certainly expired.
func withMargin(ttl time.Duration) time.Duration { return ttl*21/20 + 200*time.Millisecond }

// grantTimeout returns how long after a grant of the current duration it has certainly expired.
func (m *Member) grantTimeout() time.Duration { return withMargin(m.ttl) }

// silenceLimit returns how long a replica that grants leases of ttl may be silent. The rest of the lease
// is the time in which the primary removes it.
func (m *Member) silenceLimit(ttl time.Duration) time.Duration {
	return min(m.opts.Timeout, max(ttl, m.opts.TTL)*3/4)
}

// longLease returns the value with which a beacon or a grant states a lease of ttl.
func (m *Member) longLease(ttl time.Duration) int64 {
	if m.format < FormatWithLatencies || ttl <= m.opts.TTL {
		return 0
	}
	return int64(ttl)
}

// visibleCommit returns the commit that other replicas may act on. It is zero until this term
// serves, because the previous term's ranges in doubt have not been reconciled yet.
func (m *Member) visibleCommit() LSN {
	if m.term.phase < serving {
		return LSN{}
	}
	return m.writes.commit
}

// sendBeacon requests a grant from all peers. The sequence number is the current time, so a
// response shows when its beacon was sent.
func (m *Member) sendBeacon() {
	tm := m.term
	tm.beacon, tm.beaconSentAt = max(tm.beacon+1, uint64(m.now)), m.now
	for _, p := range m.peers {
		if p.mode >= following {
			m.send(p, Message{Type: MsgBeacon, Epoch: m.record.Epoch, Seq: tm.beacon, Commit: m.visibleCommit(),
				Lineage: m.record.Lineage, Off: m.longLease(m.opts.MaxTTL)})
		}
	}
	m.updateLease()
}

// handleBeacon grants a lease to the primary of the installed epoch, unless this replica is
// requesting promotion itself.
func (m *Member) handleBeacon(p *peer, msg *Message) {
	if !m.isFromPrimary(p, msg) || msg.Lineage != m.installedConfig.Lineage {
		m.refuse(p)
		return
	}
	m.handleCommit(msg)
	m.grant(p, msg)
}

// grantWhileDraining responds to a deferred beacon. When a term continues under a new epoch, a disk with
// a deep queue may need longer to drain than the lease lasts. The holder is already in the metadata.
func (m *Member) grantWhileDraining(p *peer, msg *Message) {
	if msg.Type == MsgBeacon && m.pendingPromise.sameTerm && msg.Lineage == m.installedConfig.Lineage {
		m.grant(p, msg)
	}
}

// grant responds to a beacon of the primary p.
func (m *Member) grant(p *peer, msg *Message) {
	if m.pendingCAS != nil || m.record.Epoch > m.installedConfig.Epoch &&
		(m.record.Primary != p.node || m.record.Incarnation != p.incarnation) {
		return
	}
	m.promotion.primarySeenAt = m.now
	i := 0
	for i < len(m.secondary.grants) && m.secondary.grants[i].Holder != (Holder{p.node, p.incarnation}) {
		i++
	}
	if i == len(m.secondary.grants) {
		m.secondary.grants = append(m.secondary.grants, grant{Holder: Holder{p.node, p.incarnation}})
	}
	long := m.longLease(min(time.Duration(msg.Off), m.opts.MaxTTL))
	m.ttl = max(m.opts.TTL, time.Duration(long))
	if g := &m.secondary.grants[i]; m.now.Add(withMargin(m.ttl)) >= g.expiry() { // a longer lease may still run
		g.last, g.ttl = m.now, m.ttl
	}
	if msg.Commit.Epoch != 0 { // the primary serves; see visibleCommit
		m.secondary.lastPrimary = LastPrimary{Node: p.node, Seen: m.now}
		// It has therefore waited for all earlier leases, and a handover to this replica need not wait again.
		m.secondary.grants = m.secondary.grants[i : i+1]
	}
	m.send(p, Message{Type: MsgGrant, Epoch: m.installedConfig.Epoch, Seq: msg.Seq, Len: int64(m.ages.own), Off: long,
		Ranges: m.reportedLoad()})
}

func (m *Member) handleGrant(p *peer, msg *Message) {
	if m.term == nil || msg.Epoch < m.term.firstEpoch || p.mode < following || msg.Seq <= p.granted ||
		msg.Seq > m.term.beacon {
		return
	}
	p.granted, p.age, p.disk.load = msg.Seq, uint64(msg.Len), loadInGrant(msg)
	p.ttl = max(m.opts.TTL, time.Duration(msg.Off))
	if mutation.Off(mutation.ReplicaAgreesLease) {
		p.ttl = m.opts.MaxTTL
	}
	m.ttl = p.ttl
	m.recordPeerAge(p.node, p.age)
	m.updateLease()
	m.completeConfirmedReads()
	if m.term.phase != serving || p.mode == following {
		m.needControl = true
	}
}

// updateLease computes the end of the lease from the grant that ends first in the effective set.
func (m *Member) updateLease() {
	tm := m.term
	least, most, alone := tm.beacon, uint64(0), true
	end := never
	for _, p := range m.peers {
		if tm.effective&p.bit != 0 {
			alone = false
			least, most = min(least, p.granted), max(most, p.granted)
			end = min(end, env.Boot(p.granted).Add(p.ttl))
		}
	}
	if mutation.Off(mutation.ReplicaAllGrant) && !alone {
		least, end = most, env.Boot(most).Add(m.opts.TTL)
	}
	tm.ackedBeacon = least
	switch {
	case alone:
		tm.leaseEnd = never
	case least == 0:
		tm.leaseEnd = 0
	default:
		tm.leaseEnd = end
	}
}

// hasLease reports whether the lease is valid. It is checked before every completion (SAFETY §1.2).
// When the lease has expired, advanceTerm ends the term, the sessions are reset, and this replica
// promotes itself again.
func (m *Member) hasLease() bool {
	if m.now < m.term.leaseEnd {
		return true
	}
	m.needControl = true
	return false
}

// checkTimeouts sends beacons and handles timeouts.
func (m *Member) checkTimeouts() {
	// After this process was paused, messages from its peers are still waiting to be read. Do not
	// count the pause as their silence.
	if pause := m.silenceLimit(m.opts.TTL) / 2; m.now.Sub(m.lastTick) > pause {
		m.promotion.primarySeenAt, m.noTimeoutBefore = m.now, m.now.Add(pause)
	}
	m.lastTick = m.now
	tm := m.term
	if tm == nil || tm.phase >= serving && !m.hasLease() {
		return
	}
	if tm.phase >= connecting && m.now >= tm.beaconSentAt.Add(m.opts.Beacon*3/4) {
		m.sendBeacon()
	}
	if m.now < m.noTimeoutBefore {
		return
	}
	for _, p := range m.peers {
		m.watchPeer(p)
	}
	m.watchStore()
}

// attest applies the cluster's list of live worker processes. The evidence refers to processes
// rather than nodes, because the death of a node's old worker does not end a lease held by its new
// worker.
func (m *Member) attest(alive map[string]string) {
	dead := func(h Holder) bool {
		inc, known := alive[h.Node]
		if mutation.Off(mutation.ReplicaAttestsProcess) {
			return m.firstAttest[h.Node] != "" && m.firstAttest[h.Node] != inc // some process on that node has died
		}
		return known && inc != h.Incarnation
	}
	// A process that was reported dead can register again, for example if a node of an older release
	// registered it before the node's admission. Its lease then counts again.
	lives := func(h Holder) bool { return h.Incarnation != "" && alive[h.Node] == h.Incarnation && !dead(h) }
	if mutation.Off(mutation.ReplicaAttestsProcess) && m.firstAttest == nil {
		m.firstAttest = alive
	}
	for i := range m.secondary.grants {
		if g := &m.secondary.grants[i]; dead(g.Holder) || lives(g.Holder) {
			g.dead = dead(g.Holder)
		}
	}
	if lives(Holder{m.record.Primary, m.record.Incarnation}) {
		m.promotion.primaryDead = false
	}
	if m.record.Incarnation != "" && m.record.Primary != m.opts.Node && !m.promotion.primaryDead &&
		dead(Holder{m.record.Primary, m.record.Incarnation}) {
		m.promotion.primaryDead, m.promotion.primarySeenAt = true, m.now
	}
}

// handleRelease ends the lease of a primary that has given it up.
func (m *Member) handleRelease(p *peer, msg *Message) {
	for i := range m.secondary.grants {
		if m.secondary.grants[i].Holder == (Holder{p.node, p.incarnation}) {
			m.secondary.grants[i].released = true
		}
	}
	if msg.Commit.Epoch != 0 {
		m.secondary.lastPrimary = LastPrimary{Node: p.node, Seen: m.now, HandedOver: msg.Flags&flagBroken == 0}
	}
	r := *msg
	m.promotion.release, m.promotion.notBefore, m.needControl = &r, 0, true
}

// grantsExpireAt returns the time at which all leases granted by this replica have expired.
func (m *Member) grantsExpireAt() env.Boot {
	var end env.Boot
	for _, g := range m.secondary.grants {
		if !g.ended() {
			end = max(end, g.expiry())
		}
	}
	return end
}

// leaseHolders returns the processes that may hold a lease from this replica, including next.
func (m *Member) leaseHolders(next Holder) []Holder {
	var hs []Holder
	keep := m.secondary.grants[:0]
	for _, g := range m.secondary.grants {
		if !g.ended() && g.expiry() > m.now {
			keep = append(keep, g)
			if g.Holder != next {
				hs = append(hs, g.Holder)
			}
		}
	}
	m.secondary.grants = keep
	if next.Node != "" {
		hs = append(hs, next)
	}
	return hs
}

// grantedTTL returns Persist.GrantedTTL for the leases that this replica has granted or may grant. The
// next process may have a shorter maximum (SAFETY §1.65).
func (m *Member) grantedTTL() time.Duration {
	ttl := m.opts.MaxTTL
	for _, g := range m.secondary.grants {
		ttl = max(ttl, g.ttl)
	}
	if ttl <= m.opts.TTL {
		return 0
	}
	return ttl
}

// nextWakeup returns the next time at which a check is due, as far as is currently known.
func (m *Member) nextWakeup() env.Boot {
	if m.record.UUID == "" {
		return 0
	}
	// Count from the last tick rather than from now, or a busy replica would never get a tick.
	next := max(m.now, m.lastTick.Add(m.opts.Beacon))
	if m.term != nil {
		if m.term.phase == reconciling {
			if w := m.grantsExpireAt(); w > m.now {
				next = min(next, w)
			}
		}
		if l := m.term.leaseEnd; l > m.now {
			next = min(next, l)
		}
	} else if m.record.InSync(m.opts.Node) {
		for _, at := range [...]env.Boot{m.promotion.notBefore, m.takeoverTime()} {
			if at > m.now {
				next = min(next, at)
			}
		}
	}
	return next
}
