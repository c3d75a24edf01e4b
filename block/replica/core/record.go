package core

import (
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// This file handles the volume record and changes to it. A replica accepts a configuration only
// when it is committed. It learns this from the record, from the response to its own CAS, or from
// the primary that installs the configuration.

// retryCAS is the delay before a CAS without a response is sent again. The epoch and the request ID
// make the retry idempotent.
const retryCAS = 200 * time.Millisecond

// casRequest is a CAS in progress.
type casRequest struct {
	CAS
	promotion bool // a promotion request, which the replica may abandon
	sentAt    env.Boot
	unknown   bool
}

// Configure supplies the volume record. Call it at startup, after every change, and after a Refresh
// with a record at least as new as that request. It is level-triggered and may be called any number
// of times. A record older than one already seen is ignored.
func (m *Member) Configure(cfg Config, now env.Boot) {
	m.advanceClock(now)
	m.recordCurrent = cfg.Epoch >= m.record.Epoch
	m.applyRecord(cfg)
	m.runPending()
}

func (m *Member) applyRecord(c Config) {
	if m.record.UUID != "" && c.Epoch <= m.record.Epoch {
		return
	}
	old := m.record
	m.record = c.Clone()
	m.needControl = true
	m.acceptForcedPromotion(&old)
	m.replicaBits(m.record.Members()) // assigns a bit to every replica
	if m.pendingCAS != nil && c.Epoch > m.pendingCAS.Epoch {
		m.pendingCAS = nil
	}
	if c.Primary != old.Primary || c.Incarnation != old.Incarnation {
		m.promotion.primaryDead = false
		if old.UUID != "" || !mutation.Off(mutation.ReplicaRemembersGrants) {
			m.promotion.primarySeenAt = m.now
		}
	}
	if c.Primary != m.opts.Node {
		m.promotion.retryHandoverAt = 0 // the last handover succeeded, so the next one need not wait
		if m.promotion.handedOver {
			m.promotion.handedOver, m.promotion.notBefore = false, 0 // the new primary may fail right away
		}
	} else if m.promotion.handedOver && m.now < m.promotion.notBefore {
		m.promotion.retryHandoverAt = 0 // the successor has not declined; this change has invalidated its request
	} else if c.Preferred != "" && c.Preferred != old.Preferred {
		m.promotion.retryHandoverAt = 0 // a new request does not wait for the failure of an earlier one
	}
	m.promotion.release = nil
	switch {
	case m.term == nil:
	case c.Primary == m.opts.Node && c.Incarnation == m.opts.Incarnation && c.Lineage == old.Lineage &&
		c.InSync(m.opts.Node):
		m.continueTerm()
	default:
		m.endTerm()
	}
}

func (m *Member) requestCAS(c Config, bid bool) {
	m.lastRequestID++
	m.pendingCAS = &casRequest{CAS: CAS{Request: m.opts.Incarnation + "-" + strconv.FormatUint(m.lastRequestID, 10),
		Epoch: m.record.Epoch, Config: c, LostWrites: bid && m.health.suspect}, promotion: bid}
	m.sendCAS()
	if m.term != nil {
		m.updateEffectiveSet()
	}
}

// Answered reports the outcome of a CAS. After Refused, the runner does a linearizable read of the
// record and calls Configure. It does the same after Unknown, as soon as it can.
func (m *Member) Answered(request string, o Outcome, now env.Boot) {
	m.advanceClock(now)
	a := m.pendingCAS
	if a == nil || a.Request != request {
		return
	}
	switch {
	case o == Committed:
		m.applyRecord(a.Config)
	case a.promotion:
		// The request may still be committed. The record then names this process, and the term
		// starts after applyRecord. Until then this replica is a secondary and grants leases again
		// (SAFETY §1.14).
		m.pendingCAS, m.promotion.notBefore = nil, m.now.Add(2*retryCAS)
		m.ready().Refresh = true
	default:
		// The outcome is in doubt even after a refusal, because this same request may have produced
		// the conflicting record. Both configurations apply until a later epoch is seen (SAFETY
		// §1.8).
		a.unknown, a.sentAt = true, m.now
		if o == Refused {
			m.noteRefusal()
		}
		m.ready().Refresh = true
		if mutation.Off(mutation.ReplicaCountsDoubt) {
			m.pendingCAS = nil
			for _, p := range m.peers {
				if p.mode == joining {
					m.dropPeer(p, "", 0)
				}
			}
		}
	}
	m.needControl = true
	m.runPending()
}

// propose requests the next change of the record that the primary needs.
func (m *Member) propose() {
	if m.pendingCAS != nil {
		if m.pendingCAS.unknown && m.now >= m.pendingCAS.sentAt.Add(retryCAS) {
			m.sendCAS()
		}
		return
	}
	tm := m.term
	if tm.phase < connecting || tm.installed&self == 0 {
		return
	}
	var gone []string
	for _, n := range m.record.ISR {
		if n == m.opts.Node {
			continue
		}
		if p := m.peer(n); p.mode == away && (p.failed || m.now >= tm.began.Add(m.opts.Timeout)) {
			gone = append(gone, n)
		}
	}
	if len(gone) > 0 {
		m.requestCAS(m.record.without(gone...), false)
		return
	}
	if tm.phase != serving {
		return
	}
	for _, p := range m.peers {
		if p.mode == joining && p.ready {
			m.requestCAS(m.record.with(p.node), false)
			return
		}
	}
	if m.proposeWithoutSlow() {
		return
	}
	if m.record.Want > m.record.Size && tm.allGrownTo(m.record.Want) {
		c := m.record.Clone()
		c.Epoch++
		c.Size, c.Want = c.Want, 0
		m.requestCAS(c, false)
	}
}

// updateEffectiveSet computes the effective set, whose acks are required. It is the union of the
// in-sync set, the in-sync set of a pending CAS, and the replicas that are joining (SAFETY §1.8).
// It then updates the lease and resumes the operations that were waiting for a replica that has
// left the set.
func (m *Member) updateEffectiveSet() {
	tm := m.term
	eff := m.replicaBits(m.record.ISR)
	if m.pendingCAS != nil {
		eff |= m.replicaBits(m.pendingCAS.Config.ISR)
	}
	for _, p := range m.peers {
		if p.mode == joining {
			eff |= p.bit
		}
		if p.mode == away && mutation.Off(mutation.ReplicaDropsFirst) {
			eff &^= p.bit
		}
	}
	if tm.effective != eff|self {
		m.markUnflushed()
	}
	tm.effective = eff | self
	m.updateLease()
	m.recheckWaiting()
}

// continueTerm continues the term under a newer record, which this primary or an operator has
// written.
func (m *Member) continueTerm() {
	tm := m.term
	if tm.phase == promising {
		m.pendingPromise = &promise{cfg: m.record.Clone()} // restart the promise with the new record
		m.promotion.lastEpochLed = m.record.Epoch
		m.updateEffectiveSet()
		return
	}
	m.promotion.lastEpochLed = m.record.Epoch
	tm.installed = 0
	for _, p := range m.peers {
		switch in := m.record.InSync(p.node); {
		case in && p.mode == joining:
			p.mode, p.resync, p.failures = inSync, nil, resyncFailures{}
			m.dropUntrackedAge(p)
		case in && tm.phase >= serving && p.mode != inSync:
			// The replica was added by a CAS whose response was delayed, and has been dropped
			// since.
			m.dropPeer(p, "contact with the replica was lost while it was joining the in-sync set", 0)
			p.failed = true
		case !in && p.mode == inSync:
			m.dropPeer(p, "the replica was removed from the in-sync set", 0)
		case !in && m.record.Other(p.node) == nil:
			m.dropPeer(p, "the node is no longer one of the volume's replicas", 0)
		case !in && p.resync != nil && p.resync.work.since != m.record.Other(p.node).Since:
			m.dropPeer(p, "the replica was removed and recreated", 0) // the old replica's resync progress does not apply
		}
		if !m.record.InSync(p.node) {
			p.failed = false
		}
	}
	per := &Persist{Promised: m.record.Epoch, Sync: true}
	c := m.record.Clone()
	per.Config = &c
	m.updateDirtyMaps(&c, false, per)
	m.installedConfig, m.promised = m.record.Clone(), m.record.Epoch
	epoch := m.record.Epoch
	m.persist(per, func(r Result) {
		if r.Err != nil {
			m.fail("cannot write the configuration to the replica's metadata", r.Err)
		} else if m.term == tm && m.record.Epoch == epoch {
			tm.installed |= self
			m.needControl = true
			m.recheckWaiting()
		}
	})
	for _, p := range m.peers {
		switch p.mode {
		case installing:
			m.sendInstall(p, 0)
		case following, joining, inSync:
			m.sendInstall(p, flagContinue)
		}
	}
	m.updateEffectiveSet()
}
