package core

import "fmt"

// Debug returns a dump of the internal state, for simulations.
func (m *Member) Debug() string {
	s := fmt.Sprintf("now %d rec %d inst %d promised %d shut %v ask %+v writing %d locks %d doubts %d ring %d bid %d", m.now, m.record.Epoch, m.installedConfig.Epoch, m.promised, m.pendingPromise, m.pendingCAS, m.actions.writing, m.tasks.locks.n, len(m.writes.doubts), len(m.writes.ring.q)-m.writes.ring.head, m.promotion.notBefore)
	if tm := m.term; tm != nil {
		s += fmt.Sprintf("\n  term phase %d eff %b installed %b win %d first %d n %d flushes %d reads %d asks %d beacon %d least %d lease %d", tm.phase, tm.eff, tm.installed, len(tm.win)-tm.head, tm.first, tm.n, len(tm.flushes), len(tm.reads), len(tm.asks), tm.beacon, tm.least, tm.lease)
	}
	for _, p := range m.peers {
		s += fmt.Sprintf("\n  %s %s up %v hello %v mode %d since %d failed %v granted %d handed %v ready %v why %q retry %d", p.node, p.inc, p.up, p.hello, p.mode, p.since, p.failed, p.granted, p.handed, p.ready, p.why, p.retry)
		if p.sync != nil {
			s += fmt.Sprintf(" work %d units %d cursor %d", p.sync.work.n, p.sync.units, p.sync.cursor)
		}
	}
	return s
}
