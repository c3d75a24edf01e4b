package core

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// When replicas lose contact, each side asks to continue without the other, and the first committed
// change wins. The primary's timeout is the shorter one, so it would win even if its own link is the
// broken one. A replica therefore marks a CAS that the other side may deserve more, and the runner may
// refuse that CAS (SAFETY §1.55). The mark expires, so a refusal only delays the replica.

// Contest describes the replicas that a CAS leaves behind because contact with them was lost.
type Contest uint8

// The contests.
const (
	// Uncontested means that the CAS must not be refused for the sake of other replicas.
	Uncontested Contest = iota
	// Undecided means that the replica cannot tell which side has the fault. The CAS should be refused
	// if this node is cut off from the replication network.
	Undecided
	// Outnumbered means that the primary has lost more in-sync replicas than remain on its side.
	Outnumbered
)

// contestTime returns how long after the loss of contact a CAS is contested. That is enough for the
// second candidate to take over.
func (m *Member) contestTime() time.Duration {
	return m.grantTimeout() + promotionStagger + 2*retryCAS
}

// missesBeacons reports whether a peer that receives beacons has granted none of the latest ones.
func (m *Member) missesBeacons(p *peer) bool {
	return p.mode >= following && max(p.since, env.Boot(p.granted)) < m.now.Add(-m.silenceLimit(p.ttl)/2)
}

// noteLoss records whether a peer is being dropped for a loss of contact. A peer that has reported an
// error, or whose disk is slow, still grants beacons.
func (m *Member) noteLoss(p *peer) {
	p.contestedUntil = 0
	if !p.up || m.missesBeacons(p) {
		p.contestedUntil = m.now.Add(m.contestTime())
	}
}

func (m *Member) isContested(p *peer) bool {
	return m.record.InSync(p.node) && p.mode == away && m.now < p.contestedUntil
}

// isOutnumbered reports whether this replica has just lost most of the in-sync set, and was refused to
// continue without it. If it begins a new term, it must
// not ask those replicas for a lease. A link that passes only small packets would carry the beacons, and keep the
// replicas from taking over.
func (m *Member) isOutnumbered() bool {
	lost := 0
	for _, p := range m.peers {
		if m.isContested(p) && p.contestedUntil == p.refusedUntil {
			lost++
		}
	}
	return 2*lost > len(m.record.ISR)
}

// noteRefusal records that the leader has refused a CAS while the current contests last.
func (m *Member) noteRefusal() {
	for _, p := range m.peers {
		p.refusedUntil = p.contestedUntil
	}
}

// contestOf returns the current Contest of a request.
func (m *Member) contestOf(r *casRequest) Contest {
	if r.promotion {
		// This mark outlasts that of the primary, so the volume stays where it is if all links are down.
		if m.record.Primary == m.opts.Node || m.promotion.release != nil || m.promotion.primaryDead ||
			m.now >= m.promotion.primarySeenAt.Add(m.grantTimeout()+m.contestTime()) {
			return Uncontested
		}
		return Undecided
	}
	kept, lost, leavesLost := 1, 0, false
	for _, p := range m.peers {
		switch {
		case !m.record.InSync(p.node):
		case m.isContested(p):
			lost++
			leavesLost = leavesLost || !r.Config.InSync(p.node)
		case m.missesBeacons(p):
			lost++
		case p.mode != away:
			kept++
		}
	}
	switch {
	case !leavesLost || lost < kept:
		return Uncontested
	case lost == kept:
		return Undecided
	}
	return Outnumbered
}

// sendCAS passes the pending CAS to the runner.
func (m *Member) sendCAS() {
	r := m.pendingCAS
	r.sentAt = m.now
	m.ready().CAS = append(m.ready().CAS,
		CAS{Request: r.Request, Epoch: r.Epoch, Config: r.Config.Clone(), Contest: m.contestOf(r), LostWrites: r.LostWrites})
}
