package lvmap

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/ondisk"
)

// Watches looks after the open volumes of all groups, each group beside the others: a disk that hangs holds up the news
// of its own. The zero value is ready; one goroutine calls its methods.
type Watches struct {
	groups map[ondisk.ID]*groupWatch
	looks  sync.WaitGroup
}

type groupWatch struct {
	Watch
	busy, reading atomic.Bool // busy is set while the volumes' own disks are checked, and reading while metadata is read.

	mu       sync.Mutex
	told     map[*Device]state // told is the last state that was reported, shared by looks that overlap.
	reminded time.Time
}

// remindAfter is how often a volume whose autoactivation stays on is reported again.
const remindAfter = time.Minute

// state is what is looked for.
type state struct {
	size                                   int64
	lost, taken, reopenable, autoactivates bool
}

func (d *Device) state() state {
	return state{d.Has(), d.Lost() != nil, d.Taken() != nil, d.Reopenable(), d.autoactivates.Load()}
}

// Look begins Watch.Look and Reach for each group whose last look has ended. changed is called, by another goroutine,
// for each volume of which Has, Lost, Taken or Reopenable say something else then, or whose autoactivation has changed or stays on.
func (w *Watches) Look(ctx context.Context, open []*Device, changed func(*Device)) {
	if w.groups == nil {
		w.groups = map[ondisk.ID]*groupWatch{}
	}
	of := map[ondisk.ID][]*Device{}
	for _, d := range open {
		of[d.vg] = append(of[d.vg], d)
	}
	for id, g := range w.groups {
		if of[id] == nil && !g.busy.Load() && !g.reading.Load() {
			delete(w.groups, id)
		}
	}
	for id, volumes := range of {
		if w.groups[id] == nil {
			w.groups[id] = &groupWatch{told: map[*Device]state{}}
		}
		if g := w.groups[id]; g.busy.CompareAndSwap(false, true) {
			g.mu.Lock()
			maps.DeleteFunc(g.told, func(d *Device, _ state) bool { return !slices.Contains(volumes, d) })
			g.mu.Unlock()
			w.looks.Go(func() { g.look(ctx, volumes, changed) })
		}
	}
}

func (g *groupWatch) look(ctx context.Context, open []*Device, changed func(*Device)) {
	tell := func() {
		for _, d := range g.news(open) {
			changed(d)
		}
	}
	tell() // this records the state of new volumes
	Reach(open)
	active, _ := groups.Mapped()
	for _, d := range open {
		d.stopIfUsed(active, groups.OpenCount)
	}
	tell() // before the metadata are looked for, which may be on every disk of the machine
	g.busy.Store(false)
	if !g.reading.CompareAndSwap(false, true) {
		return // another disk of the group hangs
	}
	g.Look(ctx, open)
	g.reading.Store(false)
	tell()
}

// news returns the volumes whose state has changed since the last call, and those that are due for a reminder.
func (g *groupWatch) news(open []*Device) (changed []*Device) {
	g.mu.Lock()
	defer g.mu.Unlock()
	remind := time.Since(g.reminded) > remindAfter
	if remind {
		g.reminded = time.Now()
	}
	for _, d := range open {
		now := d.state()
		if was, known := g.told[d]; known && (now != was || remind && now.autoactivates && !now.taken) {
			changed = append(changed, d)
		}
		g.told[d] = now
	}
	return changed
}

// Wait returns when all looks have ended.
func (w *Watches) Wait() { w.looks.Wait() }
