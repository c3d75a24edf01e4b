package core

import (
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/fault"
)

// After a failed flush, any write that was not flushed before may be missing from the store.

// unflushed stands for the boot in the durable part of a copy whose store failed a flush. The
// next process finds a store that knows nothing of it, and takes it as after a loss of power.
const unflushed = "a flush failed"

// Unflushed tells that a flush of the store failed of which core knows nothing.
func (m *Member) Unflushed(err error, now env.Boot) {
	m.at(now)
	m.failFlush(err)
	m.settle()
}

// SyncInterrupted returns what the runner applies to the durable part d before New, if the previous
// process died during a sync of the store. That sync may have failed (SAFETY §1.40).
func SyncInterrupted(d *Durable) *Persist {
	if d.Boot == "" || fault.Off(fault.ReplicaMarksSyncs) {
		return &Persist{} // a replica that remembers nothing stays blank
	}
	return &Persist{Boot: unflushed, Sync: true}
}

// MayHaveLostWrites reports whether the store was not flushed before a power loss, or failed a
// flush. boot is the ID of the present boot.
func (d *Durable) MayHaveLostWrites(boot string) bool {
	return d.Boot != "" && d.Boot != boot && (!d.Clean || d.Boot == unflushed)
}

// failFlush is fail for a flush.
func (m *Member) failFlush(err error) {
	if m.lossy == nil {
		m.persist(&Persist{Boot: unflushed, Sync: true}, nil)
		m.compareLogAgain()
	}
	m.lossy = err
	m.fail("its store failed a flush", err)
}

// compareLogAgain notes that the replicas which are not in sync may now differ from this one anywhere
// in its activity log. If the record may already call one of them in sync, the term ends, because that
// replica may have writes which this one has lost (SAFETY §1.39).
func (m *Member) compareLogAgain() {
	if fault.Off(fault.ReplicaStopsWhenLossy) {
		return
	}
	m.doubtLog(m.rec.Size) // for a replica whose removal from the in-sync set is not known here yet
	for id := range m.act.at {
		off := int64(id) * ExtentSize
		for _, d := range m.maps {
			d.mark(off, min(off+ExtentSize, m.rec.Size))
		}
	}
	for _, p := range m.peers {
		if m.term != nil && m.ask != nil && m.ask.Config.InSync(p.node) {
			m.term.yields = true
		}
		if p.mode == counted {
			m.lose(p, "the replica that it was made equal to failed a flush", 0)
		}
	}
}
