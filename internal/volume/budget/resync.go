package budget

import (
	"cmp"
	"slices"
	"time"
)

const (
	// At least minPlaces resyncs of each direction run at a time, and up to maxPlaces on a fast and idle disk.
	minPlaces = 2
	maxPlaces = 4
	// stuckAfter is how long a running resync may make no progress before it gives up its place.
	stuckAfter = 5 * time.Second
)

// Direction distinguishes the two ends of a resync. Each has its own places, and a source asks for a place
// only when it has one at the destination, so two nodes never wait for each other.
type Direction int

// The directions of a resync.
const (
	Incoming Direction = iota // this disk is brought up to date
	Outgoing                  // this disk is the source
)

// Demand describes a resync that wants to run.
type Demand struct {
	// Redundancy ranks the volume. The lowest value goes first.
	Redundancy int
	// Left is the number of bytes that are still to be compared.
	Left int64
}

// Resync is one resync's entry in the queue of a Budget.
type Resync struct {
	budget    *Budget
	direction Direction
	changed   func()

	// The following fields are guarded by Budget.mu.
	demand   Demand
	window   int64
	advanced time.Time // when it was last admitted or made progress
}

// Queue adds a resync. The function changed is called whenever the result of Window may have changed. It
// must neither block nor use the budget. The caller must close the resync.
func (b *Budget) Queue(direction Direction, d Demand, changed func()) *Resync {
	r := &Resync{budget: b, direction: direction, changed: changed, demand: d}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.activate()
	b.resyncs[direction] = append(b.resyncs[direction], r)
	b.admitResyncs(time.Now())
	return r
}

// Window returns the number of bytes that the resync may have in flight, or 0 if it must wait.
func (r *Resync) Window() int64 {
	r.budget.mu.Lock()
	defer r.budget.mu.Unlock()
	return r.window
}

// Update reports the progress of the resync.
func (r *Resync) Update(d Demand) {
	b := r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if d.Left < r.demand.Left {
		b.progress, r.advanced = b.progress+r.demand.Left-d.Left, time.Now()
	}
	r.demand = d
}

// Close removes the resync from the queue. It does nothing if r is nil.
func (r *Resync) Close() {
	if r == nil {
		return
	}
	b := r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	b.resyncs[r.direction] = slices.DeleteFunc(b.resyncs[r.direction], func(o *Resync) bool { return o == r })
	b.admitResyncs(time.Now())
}

func (b *Budget) hasResyncs() bool { return len(b.resyncs[Incoming])+len(b.resyncs[Outgoing]) > 0 }

// isStuck reports whether the resync is admitted but does not advance. Its source may be unreadable, or may
// have no place for it.
func (r *Resync) isStuck(now time.Time) bool { return r.window > 0 && now.Sub(r.advanced) > stuckAfter }

// admitResyncs sets the windows of all resyncs. The caller holds mu.
func (b *Budget) admitResyncs(now time.Time) {
	total := b.pacer.total()
	places := int(max(minPlaces, total/maxWindow))
	admitted := slices.Concat(choose(b.resyncs[Incoming], places, now), choose(b.resyncs[Outgoing], places, now))
	share := min(max(total/int64(max(len(admitted), 1)), minWindow), b.pacer.window) / minWindow * minWindow
	for _, queue := range b.resyncs {
		for _, r := range queue {
			window := int64(0)
			switch {
			case r.isStuck(now):
				window = minWindow // it competes for a place again when it advances
			case slices.Contains(admitted, r):
				window = share
			}
			if r.window == 0 {
				r.advanced = now
			}
			if window != r.window {
				r.window = window
				r.changed()
			}
		}
	}
}

// choose returns the resyncs that get the places. The least redundant volumes go first, and among those the
// ones that are closest to their end. The last place ignores the redundancy, so that a resync of seconds
// never waits for rebuilds of hours.
func choose(queue []*Resync, places int, now time.Time) (chosen []*Resync) {
	shorter := func(a, b *Resync) int { return cmp.Compare(a.demand.Left, b.demand.Left) }
	urgent := func(a, b *Resync) int {
		return cmp.Or(cmp.Compare(a.demand.Redundancy, b.demand.Redundancy), shorter(a, b))
	}
	waiting := slices.DeleteFunc(slices.Clone(queue), func(r *Resync) bool { return r.isStuck(now) })
	for len(chosen) < places && len(waiting) > 0 {
		order := urgent
		if len(chosen) == places-1 {
			order = shorter
		}
		next := slices.MinFunc(waiting, order)
		chosen, waiting = append(chosen, next), slices.DeleteFunc(waiting, func(r *Resync) bool { return r == next })
	}
	return chosen
}
