package core

import "fmt"

// Stalled begins the State.Why of a member whose store hangs.
const Stalled = "its store has not answered"

// watchStore gives the volume to another copy when the own store, or the durable part, stands
// still: a dead disk says so after minutes, if ever, and until then everybody would wait for
// it. What hangs in it is waited for before this copy promises anything again (SAFETY §1.9).
// So it is on the way to serving, as soon as the others hear this member and wait for it.
func (m *Member) watchStore() {
	if m.term == nil || m.term.phase < connecting || m.broken != "" {
		return
	}
	others := false
	for _, p := range m.peers {
		others = others || p.mode == inSync
	}
	if !others {
		return
	}
	if m.stalls() {
		m.standAside(fmt.Sprintf("%s for %v", Stalled, m.o.FlushTimeout))
	}
}

// stalls tells whether something has been in the own store for too long.
func (m *Member) stalls() bool {
	for i := range m.jobs {
		if j := &m.jobs[i]; j.used && m.now.Sub(j.at) > m.o.FlushTimeout {
			return true
		}
	}
	return false
}
