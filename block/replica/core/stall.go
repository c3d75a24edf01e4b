package core

import "fmt"

// Stalled is the prefix of State.Why for a replica whose backing store hangs. Status reports match
// it, and older releases send the same text, so it must not change.
const Stalled = "its store has not answered"

// watchStore gives the volume up to another replica when the local store or the metadata file
// hangs. A dead disk reports an error only after minutes, if ever, and all I/O would wait until
// then. The hung I/O must complete before this replica promises another epoch (SAFETY §1.9). The
// check also applies during promotion, as soon as other replicas follow this one and wait for it.
func (m *Member) watchStore() {
	if m.term == nil || m.term.phase < connecting || m.health.failure != "" {
		return
	}
	others := false
	for _, p := range m.peers {
		others = others || p.mode == inSync
	}
	if !others {
		return
	}
	if m.storeIsStalled() {
		m.failTemporarily(fmt.Sprintf("%s for %v", Stalled, m.opts.FlushTimeout))
	}
}

// storeIsStalled reports whether an Action has been outstanding for too long.
func (m *Member) storeIsStalled() bool {
	for i := range m.actions.jobs {
		if j := &m.actions.jobs[i]; j.used && m.now.Sub(j.at) > m.opts.FlushTimeout {
			return true
		}
	}
	return false
}
