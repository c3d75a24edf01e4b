package core

import (
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// After a failed flush, any write that was not flushed before may be missing from the store.

// bootFlushFailed replaces the boot ID in the metadata of a replica whose store failed a flush. The
// next process cannot learn about the failure from the store, so this value makes it recover as
// after a power loss. The value is also stored when a replica stops before it has recovered.
const bootFlushFailed = "a flush failed"

// Unflushed reports the failure of a flush that core did not request.
func (m *Member) Unflushed(err error, now env.Boot) {
	m.advanceClock(now)
	m.failFlush(err)
	m.runPending()
}

// SyncInterrupted returns the update that the runner applies to the metadata d before New if the
// previous process died during a sync of the store. That sync may have failed (SAFETY §1.40).
func SyncInterrupted(d *Durable) *Persist {
	if d.Boot == "" || mutation.Off(mutation.ReplicaMarksSyncs) {
		return &Persist{} // a replica without metadata stays blank
	}
	return &Persist{Boot: bootFlushFailed, Sync: true}
}

// MayHaveLostWrites reports whether the store was not flushed before a power loss, or failed a
// flush. boot is the ID of the present boot.
func (d *Durable) MayHaveLostWrites(boot string) bool {
	return d.Boot != "" && d.Boot != boot && (!d.Clean || d.Boot == bootFlushFailed)
}

// failFlush marks this replica as failed after a flush error.
func (m *Member) failFlush(err error) {
	if m.health.flushErr == nil {
		m.persist(&Persist{Boot: bootFlushFailed, Sync: true}, nil)
		m.compareLogAgain()
	}
	m.health.flushErr = err
	m.fail("the backing store failed a flush", err)
}

// compareLogAgain records that the replicas that are not in sync may now differ from this one
// anywhere in its activity log. If the record may already list one of them as in sync, the term
// ends, because that replica may have writes that this one has lost (SAFETY §1.39).
func (m *Member) compareLogAgain() {
	if mutation.Off(mutation.ReplicaStopsWhenLossy) {
		return
	}
	m.markLogInDoubt(m.record.Size) // for a replica whose removal from the in-sync set is not known here yet
	size := m.writes.log.extentSize()
	for id := range m.writes.log.extents {
		off := int64(id) * size
		for _, d := range m.resync.dirtyMaps {
			d.mark(off, min(off+size, m.record.Size))
		}
	}
	// A comparison that is in progress has read the data before the loss, and must not clear the marks.
	each(m.tasks.locks.root, func(t *task) { t.stale = true })
	for _, p := range m.peers {
		if m.term != nil && m.pendingCAS != nil && m.pendingCAS.Config.InSync(p.node) {
			m.term.mustStepDown = true
		}
		if p.mode == joining {
			m.dropPeer(p, "the resync source failed a flush", 0)
		}
	}
}
