package lvmap

import (
	"context"
	"sync"
	"sync/atomic"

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
	looks         int
}

// remindAfter is the number of looks after which a volume whose autoactivation is still on is reported again.
const remindAfter = 20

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
			w.groups[id] = &groupWatch{}
		}
		if g := w.groups[id]; g.busy.CompareAndSwap(false, true) {
			w.looks.Go(func() { g.look(ctx, volumes, changed) })
		}
	}
}

func (g *groupWatch) look(ctx context.Context, open []*Device, changed func(*Device)) {
	had := make([]state, len(open))
	for i, d := range open {
		had[i] = d.state()
	}
	tell := func() {
		for i, d := range open {
			if now := d.state(); now != had[i] {
				had[i] = now
				changed(d)
			}
		}
	}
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
	if g.looks++; g.looks%remindAfter == 0 {
		for i := range had {
			had[i].autoactivates = had[i].autoactivates && had[i].taken
		}
	}
	g.reading.Store(false)
	tell()
}

// Wait returns when all looks have ended.
func (w *Watches) Wait() { w.looks.Wait() }
