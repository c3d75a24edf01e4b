package core

import (
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/mutation"
)

// This file handles the volume record and changes to it. A replica accepts a configuration only
// when it is committed. It learns this from the record, from the response to its own CAS, or from
// the primary that installs the configuration.

// retryCAS is the delay before a CAS without a response is sent again. The epoch and the request ID
// make the retry idempotent.
const retryCAS = 200 * time.Millisecond

// ask is a CAS in progress.
type ask struct {
	CAS
	bid     bool // a promotion request, which the replica may abandon
	at      env.Boot
	unknown bool
}

// Configure supplies the volume record. Call it at startup, after every change, and after a Refresh
// with a record at least as new as that request. It is level-triggered and may be called any number
// of times. A record older than one already seen is ignored.
func (m *Member) Configure(cfg Config, now env.Boot) {
	m.at(now)
	m.current = cfg.Epoch >= m.rec.Epoch
	m.learn(cfg)
	m.settle()
}

func (m *Member) learn(c Config) {
	if m.rec.UUID != "" && c.Epoch <= m.rec.Epoch {
		return
	}
	old := m.rec
	m.rec = c.Clone()
	m.ctl = true
	m.chosen(&old)
	m.bits(m.rec.Members()) // assigns a bit to every replica
	if m.ask != nil && c.Epoch > m.ask.Epoch {
		m.ask = nil
	}
	if c.Primary != old.Primary || c.Incarnation != old.Incarnation {
		m.gone = false
		if old.UUID != "" || !mutation.Off(mutation.ReplicaRemembersGrants) {
			m.heard = m.now
		}
	}
	if c.Primary != m.o.Node {
		m.again = 0 // the last handover succeeded, so the next one need not wait
		if m.handed {
			m.handed, m.bidAt = false, 0 // the new primary may fail right away
		}
	}
	m.released = nil
	switch {
	case m.term == nil:
	case c.Primary == m.o.Node && c.Incarnation == m.o.Incarnation && c.Lineage == old.Lineage && c.InSync(m.o.Node):
		m.adopt()
	default:
		m.stop()
	}
}

func (m *Member) cas(c Config, bid bool) {
	m.asked++
	m.ask = &ask{CAS: CAS{Request: m.o.Incarnation + "-" + strconv.FormatUint(m.asked, 10), Epoch: m.rec.Epoch, Config: c}, bid: bid, at: m.now}
	m.ready().CAS = append(m.ready().CAS, CAS{m.ask.Request, m.ask.Epoch, c.Clone()})
	if m.term != nil {
		m.relate()
	}
}

// Answered reports the outcome of a CAS. After Refused, the runner does a linearizable read of the
// record and calls Configure. It does the same after Unknown, as soon as it can.
func (m *Member) Answered(request string, o Outcome, now env.Boot) {
	m.at(now)
	a := m.ask
	if a == nil || a.Request != request {
		return
	}
	switch {
	case o == Committed:
		m.learn(a.Config)
	case a.bid:
		// The request may still be committed. The record then names this process, and the term
		// starts after learn. Until then this replica is a secondary and grants leases again
		// (SAFETY §1.14).
		m.ask, m.bidAt = nil, m.now.Add(2*retryCAS)
		m.ready().Refresh = true
	default:
		// The outcome is in doubt even after a refusal, because this same request may have produced
		// the conflicting record. Both configurations apply until a later epoch is seen (SAFETY
		// §1.8).
		a.unknown, a.at = true, m.now
		m.ready().Refresh = true
		if mutation.Off(mutation.ReplicaCountsDoubt) {
			m.ask = nil
			for _, p := range m.peers {
				if p.mode == counted {
					m.lose(p, "", 0)
				}
			}
		}
	}
	m.ctl = true
	m.settle()
}

// propose requests the next change of the record that the primary needs.
func (m *Member) propose() {
	if m.ask != nil {
		if m.ask.unknown && m.now >= m.ask.at.Add(retryCAS) {
			m.ask.at = m.now
			m.ready().CAS = append(m.ready().CAS, CAS{m.ask.Request, m.ask.Epoch, m.ask.Config.Clone()})
		}
		return
	}
	tm := m.term
	if tm.phase < connecting || tm.installed&self == 0 {
		return
	}
	var gone []string
	for _, n := range m.rec.ISR {
		if n == m.o.Node {
			continue
		}
		if p := m.peer(n); p.mode == away && (p.failed || m.now >= tm.began.Add(m.o.Timeout)) {
			gone = append(gone, n)
		}
	}
	if len(gone) > 0 {
		m.cas(m.rec.without(gone...), false)
		return
	}
	if tm.phase != serving {
		return
	}
	for _, p := range m.peers {
		if p.mode == counted && p.ready {
			m.cas(m.rec.with(p.node), false)
			return
		}
	}
	if m.rec.Want > m.rec.Size && tm.have(m.rec.Want) {
		c := m.rec.Clone()
		c.Epoch++
		c.Size, c.Want = c.Want, 0
		m.cas(c, false)
	}
}

// relate computes the effective set, whose acks are required. It is the union of the in-sync set,
// the in-sync set of a pending CAS, and the replicas that are joining (SAFETY §1.8). It then
// updates the lease and resumes the operations that were waiting for a replica that has left the
// set.
func (m *Member) relate() {
	tm := m.term
	eff := m.bits(m.rec.ISR)
	if m.ask != nil {
		eff |= m.bits(m.ask.Config.ISR)
	}
	for _, p := range m.peers {
		if p.mode == counted {
			eff |= p.bit
		}
		if p.mode == away && mutation.Off(mutation.ReplicaDropsFirst) {
			eff &^= p.bit
		}
	}
	tm.eff = eff | self
	m.measure()
	m.recheck()
}

// adopt continues the term under a newer record, which this primary or an operator has written.
func (m *Member) adopt() {
	tm := m.term
	if tm.phase == promising {
		m.shut = &promise{cfg: m.rec.Clone()} // restart the promise with the new record
		m.spent = m.rec.Epoch
		m.relate()
		return
	}
	m.spent = m.rec.Epoch
	tm.installed = 0
	for _, p := range m.peers {
		switch in := m.rec.InSync(p.node); {
		case in && p.mode == counted:
			p.mode, p.sync = inSync, nil
			m.settled(p)
		case in && tm.phase >= serving && p.mode != inSync:
			// The replica was added by a CAS whose response was delayed, and has been dropped
			// since.
			m.lose(p, "it was lost while it was counted in", 0)
			p.failed = true
		case !in && p.mode == inSync:
			m.lose(p, "it was taken out of the in-sync set", 0)
		case !in && m.rec.Other(p.node) == nil:
			m.lose(p, "it is no member", 0)
		case !in && p.sync != nil && p.sync.work.since != m.rec.Other(p.node).Since:
			m.lose(p, "it was removed and is a new copy", 0) // the old replica's resync progress does not apply
		}
		if !m.rec.InSync(p.node) {
			p.failed = false
		}
	}
	per := &Persist{Promised: m.rec.Epoch, Sync: true}
	c := m.rec.Clone()
	per.Config = &c
	m.remaps(&c, false, per)
	m.inst, m.promised = m.rec.Clone(), m.rec.Epoch
	epoch := m.rec.Epoch
	m.persist(per, func(r Result) {
		if r.Err != nil {
			m.fail("its configuration cannot be written", r.Err)
		} else if m.term == tm && m.rec.Epoch == epoch {
			tm.installed |= self
			m.ctl = true
			m.recheck()
		}
	})
	for _, p := range m.peers {
		switch p.mode {
		case installing:
			m.install(p, 0)
		case following, counted, inSync:
			m.install(p, flagContinue)
		}
	}
	m.relate()
}
