package core

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
)

// This file removes extents from the activity log.

// shortIdleTime is how long the log keeps an extent after the last write to the volume. An idle
// volume therefore has an empty log and recovers immediately from any failure. The time also
// applies to an extent that has been filled, because a sequential writer does not return to it.
// Other extents stay for Options.IdleTime, since random writes reach each extent of a large volume
// only rarely.
const shortIdleTime = 10 * time.Second

// evictExtents evicts idle extents, and the least recently used ones if the log is too large. It
// evicts them in a batch with one flush and one Persist, because nearly every random write to a
// volume that is larger than the log needs a new extent.
func (m *Member) evictExtents() {
	a := &m.writes.log
	if m.health.failure != "" {
		m.retryDelayedWrites()
		return
	}
	if a.evicting {
		return
	}
	old := m.evictionVictims()
	if len(old) == 0 {
		return
	}
	for _, e := range old {
		// Block writes to the victims. If all extents stayed hot, a new one would wait
		// indefinitely.
		e.closing = len(a.delayed) > 0
	}
	a.evicting, a.evictingAt = true, m.now
	at := a.touches
	// Allow extra time, because the cache may hold much data and no client requested this flush.
	slow := m.now.Add(3 * m.opts.FlushTimeout)
	m.startAction(Action{Kind: Flush}, job{at: slow, then: func(r Result) {
		a.evicting = false
		m.retryDelayedWrites()
		for _, e := range old {
			e.closing = false
		}
		if r.Err != nil {
			m.failFlush(r.Err)
			return
		}
		p := &Persist{Sync: true}
		for _, e := range old {
			if e.touched <= at && e.evictable() && a.extents[e.id] == e {
				p.Drop = append(p.Drop, e.id)
				a.remove(e)
			}
		}
		if len(p.Drop) > 0 {
			m.completeDrop(p)
			m.persist(p, nil)
		}
	}})
}

// evictable reports whether the extent may leave the log once the backing store has been flushed.
func (e *extent) evictable() bool { return e.busy == 0 && e.durable && !e.pinned }

// evictionVictims returns the extents that should leave the log now.
func (m *Member) evictionVictims() (old []*extent) {
	a, target := &m.writes.log, m.logLimits().target
	over := a.unpinned() - target
	if len(a.delayed) > 0 {
		over = max(over, 1)
	}
	if over > 0 {
		over += target / 8
	}
	idleTime := m.opts.IdleTime
	if m.now.Sub(a.touchedAt) >= shortIdleTime {
		idleTime = shortIdleTime
	}
	for sparse, filled := a.lru.prev, a.filled.prev; ; {
		sparseDue := sparse != &a.lru && (over > 0 || m.now.Sub(sparse.last) >= idleTime)
		filledDue := filled != &a.filled && (over > 0 || m.now.Sub(filled.last) >= shortIdleTime)
		var e *extent
		switch {
		case sparseDue && (!filledDue || sparse.touched <= filled.touched):
			e, sparse = sparse, sparse.prev
		case filledDue:
			e, filled = filled, filled.prev
		default:
			return old
		}
		if e.evictable() {
			old = append(old, e)
			over--
		}
	}
}

// completeDrop adds to p what must become durable together with p.Drop. The dirty bits of the
// extents have not been written yet. After a crash, New treats every active extent as entirely
// dirty, which costs some comparing but saves a Persist per write.
func (m *Member) completeDrop(p *Persist) {
	slices.Sort(p.Drop)
	p.Commit = m.writes.commit
	for peer, d := range m.resync.dirtyMaps {
		if rs := d.within(p.Drop, m.writes.log.extentSize()); len(rs) > 0 {
			p.Mark = append(p.Mark, Mark{Peer: peer, Since: d.since, Ranges: rs})
		}
	}
	sortMarks(p.Mark)
}

// dropAtShutdown adds to the final update p the extents that the runner's last flush has made
// unnecessary, so that a planned restart compares only the writes that were in progress. It adds
// nothing while an update of the configuration or of a dirty map is incomplete, because the runner
// may have discarded that update, and the marks in p would then start a dirty map without its
// initial ranges (SAFETY §1.44).
func (m *Member) dropAtShutdown(p *Persist) {
	if m.health.failure != "" || m.actions.persisting > 0 && !mutation.Off(mutation.ReplicaDropsInOrder) {
		return
	}
	for id, e := range m.writes.log.extents {
		if e.evictable() {
			p.Drop = append(p.Drop, id)
		}
	}
	if len(p.Drop) > 0 {
		m.completeDrop(p)
	}
}
