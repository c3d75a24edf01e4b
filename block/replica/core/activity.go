package core

import (
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// The activity log lists the extents in which this replica may differ from the others after a
// crash, or may have lost data after a power loss. An extent is added durably before the first
// write to it is submitted to the backing store. It is removed only when every write to it has
// reached all replicas and the backing store has been flushed (SAFETY §1.7). A returning replica
// therefore has to compare only these extents.
//
// The log is bounded to limit the recovery time. Old extents are evicted as fast as new ones are
// needed (evict.go), and a write that would exceed MaxExtents waits for an eviction. The primary
// delays such a write before assigning its LSN, because no replica's timeout is running yet.
//
// An extent that is in the log without need costs only recovery time, so the log may grow ahead of
// the writes (logahead.go).

type extent struct {
	id         uint32
	busy       int32 // number of uncommitted writes
	written    int64 // bytes written since the extent entered the log
	pinned     bool  // contains a range in doubt (ring.go); not in an LRU list
	adding     bool  // is being added to the durable log
	durable    bool
	closing    bool // the primary delays writes to it until it has been evicted
	touched    uint64
	last       env.Boot
	prev, next *extent // LRU list
	wait       []*task // writes waiting for the extent to become durable
}

type activityLog struct {
	shift   uint8 // an extent has ExtentSize<<shift bytes (logsize.go)
	extents map[uint32]*extent
	// lru and filled are the heads of two circular LRU lists, in which next is the most recently
	// used. filled has the extents that have received as many bytes as they hold.
	lru, filled extent
	pins        int      // number of pinned extents
	adding      []uint32 // new extents not yet submitted in a Persist
	touches     uint64
	touchedAt   env.Boot // time of the last write
	evicting    bool     // the flush that precedes an eviction is in progress
	evictingAt  env.Boot // when that flush began
	heldAt      env.Boot // since when adding has waited for that flush, or 0
	delayed     []*task  // writes on the primary that wait for space in the log
	misses      missRate
	rescales    int // number of calls of rescaleLog that have changed shift
}

func (a *activityLog) init(shift uint8) {
	a.shift, a.extents = shift, map[uint32]*extent{}
	a.lru.next, a.lru.prev = &a.lru, &a.lru
	a.filled.next, a.filled.prev = &a.filled, &a.filled
}

// add adds an extent without a write, and reports whether it was missing.
func (a *activityLog) add(id uint32, now env.Boot) bool {
	if a.extents[id] != nil {
		return false
	}
	e := &extent{id: id, adding: true, touched: a.touches, last: now}
	a.extents[id], a.adding = e, append(a.adding, id)
	a.moveToFront(e)
	return true
}

func (a *activityLog) moveToFront(e *extent) {
	head := &a.lru
	if e.written >= a.extentSize() {
		head = &a.filled
	}
	if head.next == e {
		return
	}
	a.unlink(e)
	e.prev, e.next = head, head.next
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
	first, last := a.span(off, end)
	for id := first; id <= last; id++ {
		if e := a.extents[id]; !e.pinned {
			e.pinned = true
			a.pins++
			a.unlink(e)
		}
	}
}

func (a *activityLog) unpin(off, end int64, now env.Boot) {
	first, last := a.span(off, end)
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

// holdExtents marks the extents of a range as in use. If t is not nil, it waits for the extents that
// are not yet durable, which t.pendingExtents counts.
func (m *Member) holdExtents(off, end int64, t *task) {
	if end <= off {
		return
	}
	a, now := &m.writes.log, m.now
	if len(a.extents) == 0 {
		a.shift = m.wantedShift()
	}
	first, last := a.span(off, end)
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
		e.touched, e.last, a.touchedAt = a.touches, now, now
		e.written += min(end, int64(id+1)*a.extentSize()) - max(off, int64(id)*a.extentSize())
		if !e.pinned {
			a.moveToFront(e)
		}
		if !e.durable && t != nil {
			t.pendingExtents++
			e.wait = append(e.wait, t)
		}
	}
}

// release undoes one holdExtents.
func (a *activityLog) release(off, end int64) {
	if end <= off {
		return
	}
	first, last := a.span(off, end)
	for id := first; id <= last; id++ {
		a.extents[id].busy--
	}
}

// delayIfLogFull delays a write on the primary if the log has no space for its extents, and reports
// whether it did so.
func (m *Member) delayIfLogFull(t *task) bool {
	a := &m.writes.log
	if a.unpinned() < m.logLimits().primary || m.health.failure != "" || mutation.Off(mutation.ReplicaBoundsLog) {
		return false // a failed store evicts nothing, so waiting is pointless
	}
	first, last := a.span(t.off, t.end)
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

// holdsNewExtents reports whether new extents must keep waiting for the eviction in progress. A
// flush may take longer than the primary waits for a write, so the waiting writes are admitted
// before they time out. Once the flush itself is late, they wait until the primary drops this
// replica.
func (m *Member) holdsNewExtents() bool {
	a := &m.writes.log
	if a.heldAt == 0 {
		a.heldAt = m.now
	}
	return m.now.Sub(a.heldAt) < m.silenceLimit(m.opts.TTL)/3 || m.now.Sub(a.evictingAt) > m.opts.FlushTimeout
}

// persistNewExtents makes new extents durable, using one Persist for all extents of an event.
func (m *Member) persistNewExtents() {
	a := &m.writes.log
	if len(a.adding) == 0 {
		return
	}
	if a.unpinned() > m.logLimits().any {
		// This replica evicts extents more slowly than the primary, which throttles its writes at a
		// lower threshold.
		if m.evictExtents(); a.evicting && m.holdsNewExtents() {
			return
		}
	}
	a.heldAt = 0
	m.logAhead()
	m.persistAdded()
}

// persistAdded submits the extents in adding, and continues their writes when they are durable.
func (m *Member) persistAdded() {
	a := &m.writes.log
	ids, rescales := a.adding, a.rescales
	a.adding = nil
	m.persist(&Persist{Add: ids, ExtentShift: a.shift, Sync: true}, func(r Result) {
		if r.Err != nil {
			m.health.logErr = r.Err
			m.fail("cannot write the activity log", r.Err)
		}
		if a.rescales != rescales {
			return // its writes now wait for other extents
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
