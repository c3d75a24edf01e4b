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
	"github.com/blockhouse-san/blockhouse/node/link"
)

// The worker's loop compares all that is desired with all that is, again and again. With a
// thousand volumes one of them changes at a time, so a round goes through them by pointers and
// numbers alone, and works on those for which something is new: their record, what their member or
// store said, or what all volumes depend on. What was forgotten to be said is found all the same,
// because each volume is looked at again after lookAgain.

// lookAgain is after how long a volume is looked at although nothing was heard of it.
const lookAgain = 10 * time.Second

// news is what a round has to look at beside records that changed.
type news struct {
	all atomic.Bool // something that may concern every volume

	mu  sync.Mutex
	ids map[string]bool // volumes
}

// poke has the loop look at every volume.
func (w *worker) poke() {
	w.news.all.Store(true)
	w.wake()
}

// stir has the loop look at one volume.
func (w *worker) stir(id string) {
	w.news.mu.Lock()
	if w.news.ids == nil {
		w.news.ids = map[string]bool{}
	}
	w.news.ids[id] = true
	w.news.mu.Unlock()
	w.wake()
}

// wake has the loop look at what is new or unsettled.
func (w *worker) wake() {
	select {
	case w.kick <- struct{}{}:
	default:
	}
}

// round is one turn of the loop, and what every volume depends on in it.
type round struct {
	number uint64
	now    env.Boot
	all    bool            // every volume is looked at
	ids    map[string]bool // these are
	want   *desired
	gate   string
}

// begin is a new round.
func (w *worker) begin(want *desired, gate string) *round {
	last := &w.round
	r := round{number: last.number + 1, now: w.clock.Now(), want: want, gate: gate}
	w.news.mu.Lock()
	r.ids, w.news.ids = w.news.ids, nil
	w.news.mu.Unlock()
	r.all = w.news.all.Swap(false) || last.want == nil || gate != last.gate || !alikeForAll(want, last.want)
	w.round = r
	return &w.round
}

// alikeForAll tells whether two states differ in nothing that concerns every volume or target.
func alikeForAll(a, b *desired) bool {
	return a == b || a.node == b.node && a.index == b.index && a.inc == b.inc && a.cluster == b.cluster && a.format == b.format &&
		bytes.Equal(a.key, b.key) && a.rawMembers != nil && bytes.Equal(a.rawMembers, b.rawMembers)
}

// looked is when a volume was looked at last, and what came of it.
type looked struct {
	rec    *fsmstorage.Volume // nil: this node has no copy of the volume any more
	round  uint64
	again  env.Boot
	report link.VolumeReport
}

// skips tells whether nothing is new of a volume that has a copy here.
func (r *round) skips(v *volume, rec *fsmstorage.Volume) bool {
	return !r.all && v.looked.rec == rec && !r.ids[v.uuid] && r.now < v.looked.again &&
		(v.member == nil || block.Failed(v.dev()) == nil)
}

// in tells whether a volume is looked at in this round.
func (r *round) in(v *volume) bool { return v.looked.round == r.number }

// settled tells whether a copy is what it shall be, and nothing about it moves.
func (v *volume) settled(want *desired, rec *fsmstorage.Volume, said *link.VolumeReport) bool {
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
		return x.Verify.State != "running" && !slices.ContainsFunc(x.Peers, func(p replica.Peer) bool { return !p.InSync || !p.Connected || p.Dirty != 0 })
	}
	return true
}
