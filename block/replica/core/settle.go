package core

import "github.com/blockhouse-san/blockhouse/internal/env"

// A secondary learns that a write is committed only from the primary's next write or beacon. If either
// replica stops before that, the secondary keeps the write's extent in its activity log, and compares it after
// the next start. A service's last writes precede the orderly stop of its node by milliseconds, so the
// runner lets the replicas settle first. Safety does not depend on this.

// Settling is the state of one wait for Settle. The zero value begins a wait.
type Settling struct {
	begun  bool
	upTo   LSN    // upTo is the last uncommitted write at the beginning. Hosts may keep writing after it.
	beacon uint64 // beacon is the primary's first beacon whose commit covers upTo, or 0.
}

// Settle reports whether the replicas know that the writes before the first call with s are committed, or
// can no longer learn that from this term. The runner repeats the call until it reports true.
func (m *Member) Settle(s *Settling, now env.Boot) bool {
	m.advanceClock(now)
	m.runPending()
	if r := &m.writes.ring; !s.begun && r.head < len(r.q) {
		s.upTo = r.q[len(r.q)-1].lsn
	}
	s.begun = true
	committed := m.writes.commit.Compare(s.upTo) >= 0 && len(m.writes.doubts) == 0
	switch tm := m.term; {
	case len(m.writes.log.extents) == 0:
		return true
	case m.actions.persisting > 0: // see dropAtShutdown
		return false
	case tm == nil:
		return committed || m.secondary.primary == nil || !m.record.InSync(m.opts.Node)
	case tm.phase < serving:
		return true
	case !committed:
		return false
	case s.beacon == 0:
		m.sendBeacon()
		s.beacon = tm.beacon
		return false
	default:
		return tm.ackedBeacon >= s.beacon
	}
}
