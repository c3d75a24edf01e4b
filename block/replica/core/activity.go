package core

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/mutation"
)

// The activity log lists the extents in which this replica may differ from the others after a
// crash, or may have lost data after a power loss. An extent is added durably before the first
// write to it is submitted to the backing store. It is removed only when every write to it has
// reached all replicas and the backing store has been flushed (SAFETY §1.7). A returning replica
// therefore has to compare only these extents.
//
// The log is bounded to limit the recovery time. Old extents are evicted as fast as new ones are
// needed, and a write that would exceed MaxExtents waits for an eviction. The primary delays such a
// write before assigning its LSN, because no replica's timeout is running yet.

// extentIdleTime is how long an extent stays in the log without a write. An idle volume therefore
// has an empty log and recovers immediately from any failure.
const extentIdleTime = 10 * time.Second

type extent struct {
	id         uint32
	busy       int32 // number of uncommitted writes
	pinned     bool  // contains a range in doubt (ring.go); not in the LRU list
	adding     bool  // is being added to the durable log
	durable    bool
	closing    bool // the primary delays writes to it until it has been evicted
	touched    uint64
	last       env.Boot
	prev, next *extent // LRU list
	wait       []*task // writes waiting for the extent to become durable
}

type activityLog struct {
	extents  map[uint32]*extent
	lru      extent   // head of the circular LRU list; next is the most recently used
	pins     int      // number of pinned extents
	adding   []uint32 // new extents not yet submitted in a Persist
	touches  uint64
	evicting bool    // the flush that precedes an eviction is in progress
	delayed  []*task // writes on the primary that wait for space in the log
}

func (a *activityLog) init() {
	a.extents = map[uint32]*extent{}
	a.lru.next, a.lru.prev = &a.lru, &a.lru
}

func (a *activityLog) moveToFront(e *extent) {
	a.unlink(e)
	e.prev, e.next = &a.lru, a.lru.next
	e.prev.next, e.next.prev = e, e
}

func (a *activityLog) unlink(e *extent) {
	if e.prev != nil {
		e.prev.next, e.next.prev = e.next, e.prev
		e.prev, e.next = nil, nil
	}
}

func (a *activityLog) remove(e *extent) {
	a.unlink(e)
	delete(a.extents, e.id)
}

// pin keeps the extents of a range in the log, regardless of writes elsewhere.
func (a *activityLog) pin(off, end int64) {
	first, last := extents(off, end)
	for id := first; id <= last; id++ {
		if e := a.extents[id]; !e.pinned {
			e.pinned = true
			a.pins++
			a.unlink(e)
		}
	}
}

func (a *activityLog) unpin(off, end int64, now env.Boot) {
	first, last := extents(off, end)
	for id := first; id <= last; id++ {
		if e := a.extents[id]; e.pinned {
			e.pinned, e.last = false, now
			a.pins--
			a.moveToFront(e)
		}
	}
}

// unpinned returns the number of extents in the log that are not pinned.
func (a *activityLog) unpinned() int { return len(a.extents) - a.pins }

func extents(off, end int64) (first, last uint32) {
	return uint32(off / ExtentSize), uint32((end - 1) / ExtentSize)
}

// hold marks the extents of a range as in use. If t is not nil, it waits for the extents that are
// not yet durable, which t.pendingExtents counts.
func (a *activityLog) hold(off, end int64, t *task, now env.Boot) {
	if end <= off {
		return
	}
	first, last := extents(off, end)
	for id := first; id <= last; id++ {
		e := a.extents[id]
		if e == nil {
			e = &extent{id: id}
			a.extents[id] = e
		}
		if !e.durable && !e.adding {
			e.adding = true
			a.adding = append(a.adding, id)
		}
		a.touches++
		e.busy++
		e.touched, e.last = a.touches, now
		if !e.pinned && a.lru.next != e {
			a.moveToFront(e)
		}
		if !e.durable && t != nil {
			t.pendingExtents++
			e.wait = append(e.wait, t)
		}
	}
}

// release undoes one hold of a range.
func (a *activityLog) release(off, end int64) {
	if end <= off {
		return
	}
	first, last := extents(off, end)
	for id := first; id <= last; id++ {
		a.extents[id].busy--
	}
}

// delayIfLogFull delays a write on the primary if the log has no space for its extents, and reports
// whether it did so.
func (m *Member) delayIfLogFull(t *task) bool {
	a := &m.writes.log
	if a.unpinned() < m.opts.MaxExtents || m.health.failure != "" || mutation.Off(mutation.ReplicaBoundsLog) {
		return false // a failed store evicts nothing, so waiting is pointless
	}
	first, last := extents(t.off, t.end)
	for id := first; id <= last; id++ {
		if e := a.extents[id]; e == nil || e.closing {
			a.delayed = append(a.delayed, t)
			m.needControl = true
			return true
		}
	}
	return false
}

// retryDelayedWrites retries the parked writes in their original order.
func (m *Member) retryDelayedWrites() {
	m.tasks.runnable = append(m.tasks.runnable, m.writes.log.delayed...)
	clear(m.writes.log.delayed)
	m.writes.log.delayed = m.writes.log.delayed[:0]
}

// persistNewExtents makes new extents durable, using one Persist for all extents of an event.
func (m *Member) persistNewExtents() {
	a := &m.writes.log
	if len(a.adding) == 0 {
		return
	}
	if a.unpinned() > 2*m.opts.MaxExtents {
		// This replica evicts extents more slowly than the primary, which throttles its writes at a
		// lower threshold. The primary's timeout limits this wait.
		if m.evictExtents(); a.evicting {
			return
		}
	}
	ids := a.adding
	a.adding = nil
	m.persist(&Persist{Add: ids, Sync: true}, func(r Result) {
		if r.Err != nil {
			m.health.logErr = r.Err
			m.fail("cannot write the activity log", r.Err)
		}
		for _, id := range ids {
			e := a.extents[id]
			if e == nil || !e.adding {
				continue
			}
			e.adding, e.durable = false, r.Err == nil
			wait := e.wait
			e.wait = nil
			for _, t := range wait {
				if t.pendingExtents--; t.pendingExtents > 0 || t.canceled {
					continue
				}
				switch {
				case t.kind == 0:
					t.run(m, t) // not a client write (see restore)
				case m.health.logErr == nil:
					m.submitWrite(t)
				default:
					m.failUnsubmitted(t, m.health.logErr)
				}
			}
		}
	})
}

// evictExtents evicts idle extents, and the least recently used ones if the log is too large. It
// evicts them in a batch with one flush and one Persist, because nearly every random write to a
// large volume needs a new extent.
func (m *Member) evictExtents() {
	a := &m.writes.log
	if m.health.failure != "" {
		m.retryDelayedWrites()
		return
	}
	if a.evicting {
		return
	}
	var old []*extent
	over := a.unpinned() - m.opts.Extents
	if len(a.delayed) > 0 {
		over = max(over, 1)
	}
	if over > 0 {
		over += m.opts.Extents / 8
	}
	for e := a.lru.prev; e != &a.lru && (over > 0 || m.now.Sub(e.last) >= extentIdleTime); e = e.prev {
		if e.busy == 0 && e.durable {
			old = append(old, e)
			over--
		}
	}
	if len(old) == 0 {
		return
	}
	for _, e := range old {
		// Block writes to the victims. If all extents stayed hot, a new one would wait
		// indefinitely.
		e.closing = len(a.delayed) > 0
	}
	a.evicting = true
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
		p := &Persist{Commit: m.writes.commit, Sync: true}
		for _, e := range old {
			if e.touched <= at && e.busy == 0 && !e.pinned && a.extents[e.id] == e {
				p.Drop = append(p.Drop, e.id)
				a.remove(e)
			}
		}
		if len(p.Drop) == 0 {
			return
		}
		slices.Sort(p.Drop)
		// The dirty bits of these extents have not been written yet. After a crash, New treats
		// every active extent as entirely dirty, which costs some comparing but saves a Persist per
		// write.
		for peer, d := range m.resync.dirtyMaps {
			if rs := d.within(p.Drop); len(rs) > 0 {
				p.Mark = append(p.Mark, Mark{Peer: peer, Since: d.since, Ranges: rs})
			}
		}
		sortMarks(p.Mark)
		m.persist(p, nil)
	}})
}
