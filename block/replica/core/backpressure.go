package core

import (
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// This file slows the hosts down for a returning replica that falls behind (SAFETY §1.66). That replica
// has the load of the hosts and that of its resync, and no host waits for it. If the hosts keep the other
// disks busy, its backlog therefore grows until it is dropped, even if its disk is as fast as theirs.
//
// While the replica is behind, the primary starts one host write for every two operations that the replica
// completes. A replica that stops responding, or whose disk is much slower, delays no host.

const (
	// responsesPerWrite is the number of responses from a lagging replica that admit one host write.
	responsesPerWrite = 2
	// maxCredit limits the responses that are saved up while no write is waiting.
	maxCredit = 32 * responsesPerWrite
)

// backPressure is the state of slowing the hosts down.
type backPressure struct {
	lagging *peer   // lagging is the replica that sets the pace, or nil
	credit  int     // credit counts its responses that have not admitted a write yet
	held    []*task // held lists the host writes that have their range locks and wait for credit
}

// admitWrite starts a host's write that has acquired its range lock, or holds it for a lagging replica.
func (m *Member) admitWrite(t *task) {
	t.run = (*Member).write
	b := &m.term.pressure
	if b.lagging == nil {
		m.write(t)
		return
	}
	b.held = append(b.held, t)
	m.releaseWrites()
}

// recordResponse records that p has completed a write or a request that was sent at began.
func (m *Member) recordResponse(p *peer, began env.Boot) {
	p.progress.complete(began, m.now)
	if b := &m.term.pressure; b.lagging == p {
		b.credit = min(b.credit+1, maxCredit)
		m.releaseWrites()
	}
}

// releaseWrites starts the held writes for which there is credit, or all of them if no replica lags.
func (m *Member) releaseWrites() {
	b := &m.term.pressure
	n := len(b.held)
	if b.lagging != nil {
		n = min(n, b.credit/responsesPerWrite)
		b.credit -= n * responsesPerWrite
	}
	m.tasks.runnable = append(m.tasks.runnable, b.held[:n]...)
	clear(b.held[:n])
	b.held = b.held[n:]
}

// updateBackPressure decides which replica, if any, sets the pace of the hosts' writes.
func (m *Member) updateBackPressure() {
	b := &m.term.pressure
	b.lagging = nil
	for _, p := range m.peers {
		if m.term.phase == serving && p.mode == following && m.isLagging(p) && m.canCatchUp(p) {
			b.lagging, p.resync.pacedUntil = p, m.now.Add(m.opts.Timeout)
		}
	}
	m.releaseWrites()
}

// isLagging reports whether the writes of p take clearly longer than those of the in-sync replicas.
func (m *Member) isLagging(p *peer) bool {
	oldest := m.oldestWrite(p)
	return oldest < m.now.Add(-m.opts.Timeout/4) && oldest < m.now.Add(-m.opts.Timeout/4-m.allowance(p)/2)
}

// canCatchUp reports whether p is completing operations at a speed that the hosts will also have after it
// has joined.
func (m *Member) canCatchUp(p *peer) bool {
	if m.isDispensable(p) || mutation.Off(mutation.ResyncSlowsHosts) {
		return false
	}
	limit := m.slowService(p)
	if !m.hasEnoughWithout(p) {
		limit = max(limit, hardDiskService)
	}
	return p.progress.service <= limit && m.now.Sub(p.progress.last) < max(limit, m.opts.Beacon)
}
