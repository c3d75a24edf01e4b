package storage

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// failoverMeter measures how long a volume was not served before this node replaced its primary.
// The result goes to the performance history, and no decision depends on it.
type failoverMeter struct {
	// The following fields describe the time since this node last served the volume.
	former    string   // former is the last other primary in the record, or ""
	named     env.Boot // named is when the record first named this node after former
	evicted   env.Boot // evicted is when the node of former was evicted, or 0
	requested bool     // requested is set if the record asked former to hand over to this node
	behind    bool     // behind is set if the local replica was out of sync under former

	servedAt env.Boot     // servedAt is when this node last began to serve
	last     ipc.Failover // last is the newest result
}

// measureFailover updates the meter of a volume after its role was set.
func (w *worker) measureFailover(want *desired, v *volume, rec *fsmstorage.Volume) {
	m := &v.failovers
	if m.follow(want.node, rec, w.round.now); m.former == "" {
		return
	}
	m.evicted = w.evicted.evictedAt(&want.members, m.former)
	if v.serving && rec.Config.Primary == want.node { // a replaced primary learns of it from the record
		m.finish(v.member.rep.LastPrimary(), w.cfg.Times().TOrphan, w.clock.Now(), w.clock.Wall())
	}
}

// follow notes the primary in a volume's record.
func (m *failoverMeter) follow(self string, rec *fsmstorage.Volume, now env.Boot) {
	switch c := &rec.Config; {
	case rec.State == fsmstorage.Creating || c.Primary == "":
	case c.Primary != self:
		// The replicas of other volumes tell each other about a handover.
		m.former, m.named, m.requested = c.Primary, 0, rec.Reaches() && c.Preferred == self
		m.behind = !c.InSync(self)
	case m.named == 0:
		m.named = now
	}
}

// finish records that this node has begun to serve. seen is the last primary that the local replica
// has followed. Without it, the start of the pause is unknown. orphan is how long the target of an
// evicted node keeps serving.
func (m *failoverMeter) finish(seen core.LastPrimary, orphan time.Duration, now env.Boot, wall time.Time) {
	f := ipc.Failover{UnixMilli: wall.UnixMilli(), From: m.former, Failure: !m.requested, AtLeast: true}
	began := m.named
	// A primary keeps serving after it has dropped a replica, which can later be force-promoted.
	if seen.Seen > m.servedAt && !m.behind {
		f.From, f.Failure, f.AtLeast, began = seen.Node, !seen.HandedOver, false, seen.Seen
	}
	// The primary on an evicted node can send beacons after its target has stopped.
	if m.evicted != 0 && m.evicted < began && f.From == m.former {
		stopped := m.evicted
		if !f.AtLeast { // it was still running after its eviction
			stopped = min(began, m.evicted.Add(orphan))
		}
		f.Failure, began = true, stopped
	}
	f.Pause = now.Sub(began)
	*m = failoverMeter{servedAt: now, last: f}
}
