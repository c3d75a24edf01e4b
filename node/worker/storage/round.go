package storage

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The worker's loop repeatedly reconciles the desired state with the actual state. Even with a
// thousand volumes, usually only one changes at a time. A round therefore scans the volumes by
// comparing only pointers and numbers, and processes those with a change in their record, their
// replica, their backing store or the state shared by all volumes. A missed notification is
// harmless, because every volume is rechecked after recheckInterval.

// recheckInterval is the interval at which a volume is rechecked without a notification.
const recheckInterval = 10 * time.Second

// degradedInterval replaces recheckInterval while another replica is absent, because the amount of
// data that it has missed changes without a notification. It is just below the pause of an idle loop.
const degradedInterval = 900 * time.Millisecond

// pollInterval is the shortest time between two rounds that ask every backing store whether it has failed, which no
// notification reports. It keeps that cost out of a quick series of changes.
const pollInterval = 500 * time.Millisecond

// pendingChecks holds what a round must check in addition to changed records.
type pendingChecks struct {
	all atomic.Bool // something that may concern every volume

	mu  sync.Mutex
	ids map[string]bool // volumes
}

// checkAll makes the loop check every volume.
func (p *process) checkAll() {
	p.pending.all.Store(true)
	p.wake()
}

// checkVolume makes the loop check one volume.
func (p *process) checkVolume(id string) {
	p.pending.mu.Lock()
	if p.pending.ids == nil {
		p.pending.ids = map[string]bool{}
	}
	p.pending.ids[id] = true
	p.pending.mu.Unlock()
	p.wake()
}

// wake makes the loop check whatever has changed or is unsettled.
func (p *process) wake() {
	select {
	case p.kick <- struct{}{}:
	default:
	}
}

// round is one iteration of the loop, with the state that all volumes depend on.
type round struct {
	number uint64
	now    env.Boot
	all    bool            // check every volume
	ids    map[string]bool // volumes to check
	want   *desired
	gate   string
	polled env.Boot // when a round last asked every backing store whether it has failed
}

// begin starts a new round.
func (w *worker) begin(want *desired, gate string) *round {
	last := &w.round
	r := round{number: last.number + 1, now: w.clock.Now(), want: want, gate: gate}
	w.pending.mu.Lock()
	r.ids, w.pending.ids = w.pending.ids, nil
	w.pending.mu.Unlock()
	r.all = w.pending.all.Swap(false) || last.want == nil || gate != last.gate || !sameSharedState(want, last.want)
	r.polled = last.polled
	if r.now.Sub(r.polled) >= pollInterval {
		r.polled = r.now
	}
	w.round = r
	return &w.round
}

// sameSharedState reports whether two states are equal in everything that affects all volumes or
// targets.
func sameSharedState(a, b *desired) bool {
	return a == b || a.node == b.node && a.index == b.index && a.inc == b.inc && a.cluster == b.cluster &&
		bytes.Equal(a.key, b.key) && a.rawMembers != nil && bytes.Equal(a.rawMembers, b.rawMembers)
}

// lastCheck records when a volume was last checked, and the result.
type lastCheck struct {
	rec    *fsmstorage.Volume // nil: this node no longer has a replica
	round  uint64
	again  env.Boot
	report ipc.VolumeReport
}

// skips reports whether a volume with a local replica is unchanged and can be skipped.
func (r *round) skips(v *volume, rec *fsmstorage.Volume) bool {
	return !r.all && v.lastCheck.rec == rec && !r.ids[v.uuid] && r.now < v.lastCheck.again &&
		(v.member == nil || r.polled != r.now || block.Failed(v.dev()) == nil)
}

// in reports whether a volume is checked in this round.
func (r *round) in(v *volume) bool { return v.lastCheck.round == r.number }

// recheckAfter returns how long rounds may skip a volume that does not change.
func (v *volume) recheckAfter(want *desired, report *ipc.VolumeReport) time.Duration {
	switch {
	case !v.settled(want, v.lastCheck.rec, report):
		return 0
	case report.Replica != nil && slices.ContainsFunc(report.Replica.Peers, peerAbsent):
		return degradedInterval
	}
	return recheckInterval
}

// peerAbsent reports whether a volume continues without a replica. The local replica sends a
// notification when that peer connects.
func peerAbsent(p replica.Peer) bool { return !p.InSync && !p.Connected }

// settled reports whether a replica is in its desired state with no operation in progress.
func (v *volume) settled(want *desired, rec *fsmstorage.Volume, said *ipc.VolumeReport) bool {
	c := &rec.Config
	if rec.Reaches() && c.Primary != want.node {
		return v.member == nil && v.opening == nil && v.closed == nil
	}
	if unsettled(*said) || rec.State != fsmstorage.Ready || v.member == nil || v.opening != nil || v.closed != nil ||
		!rec.Made(want.node) || c.Want != 0 || c.Preferred != "" && c.Preferred != c.Primary {
		return false
	}
	if x := said.Checks; x != nil && x.Scrub.State == "running" {
		return false
	}
	if x := said.Replica; x != nil {
		return x.Verify.State != "running" && !slices.ContainsFunc(x.Peers, func(p replica.Peer) bool {
			return !peerAbsent(p) && (!p.InSync || !p.Connected || p.Dirty != 0)
		})
	}
	return true
}
