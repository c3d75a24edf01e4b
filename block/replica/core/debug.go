package core

import "fmt"

// Debug returns a dump of the internal state, for simulations.
func (m *Member) Debug() string {
	s := fmt.Sprintf("now %d rec %d inst %d promised %d shut %v ask %+v writing %d locks %d doubts %d ring %d bid %d",
		m.now, m.record.Epoch, m.installedConfig.Epoch, m.promised, m.pendingPromise, m.pendingCAS, m.actions.writing,
		m.tasks.locks.n, len(m.writes.doubts), len(m.writes.ring.q)-m.writes.ring.head, m.promotion.notBefore)
	if tm := m.term; tm != nil {
		s += fmt.Sprintf("\n  term phase %d eff %b installed %b win %d first %d n %d flushes %d reads %d asks %d "+
			"beacon %d least %d lease %d", tm.phase, tm.effective, tm.installed, len(tm.window)-tm.head, tm.first,
			tm.lastN, len(tm.flushes.running), len(tm.reads), len(tm.requests), tm.beacon, tm.ackedBeacon, tm.leaseEnd)
	}
	for _, p := range m.peers {
		s += fmt.Sprintf("\n  %s %s up %v hello %v mode %d since %d failed %v granted %d handed %v ready %v why "+
			"%q retry %d", p.node, p.incarnation, p.up, p.hasStatus, p.mode, p.since, p.failed, p.granted, p.finishing,
			p.ready, p.reason, p.retryAt)
		if p.resync != nil {
			s += fmt.Sprintf(" work %d units %d cursor %d", p.resync.work.n, p.resync.units, p.resync.cursor)
		}
	}
	return s
}
