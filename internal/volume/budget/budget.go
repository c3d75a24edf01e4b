// Package budget shares one disk between the hosts and the background work of all volumes on it.
//
// The budget is a number of bytes in flight, which grows while the hosts do not notice it (pacer.go).
// Resyncs and rebuilds get it first, a few at a time (resync.go). Scrubs, clone fills and copies of
// snapshots run in steps that use the rest (step.go).
package budget

import (
	"sync"
	"sync/atomic"
	"time"
)

// Budget is the budget of one disk. The zero value is ready for use. It needs no closing, because its
// timer runs only while there is background work.
type Budget struct {
	active atomic.Bool  // there is background work, so the I/O of hosts is measured
	ops    atomic.Int64 // operations of hosts in this interval
	waited atomic.Int64 // their total latency

	mu       sync.Mutex
	pacer    pacer
	sampled  time.Time
	progress int64 // bytes of background work that were completed in this interval
	resyncs  [2][]*Resync
	steps    stepQueue
}

// Begin returns the start time of a host's operation for End. It costs almost nothing while there is no
// background work.
func (b *Budget) Begin() (began time.Time) {
	if b.active.Load() {
		return time.Now()
	}
	return began
}

// End records the end of a host's operation for which Begin has returned began.
func (b *Budget) End(began time.Time) {
	if !began.IsZero() {
		b.Observe(time.Since(began))
	}
}

// Observe records the latency of a host's operation.
func (b *Budget) Observe(took time.Duration) {
	if b.active.Load() {
		b.ops.Add(1)
		b.waited.Add(int64(took))
	}
}

// activate starts the measurements unless they are running. The caller holds mu.
func (b *Budget) activate() {
	if !b.active.Swap(true) {
		b.pacer, b.sampled, b.progress = pacer{window: starvedWindow}, time.Now(), 0
		time.AfterFunc(interval, b.tick)
	}
}

// tick ends an interval, and distributes the new budget.
func (b *Budget) tick() {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	s := sample{length: now.Sub(b.sampled), ops: b.ops.Swap(0), waited: time.Duration(b.waited.Swap(0)),
		progress: b.progress, resyncs: b.hasResyncs()}
	b.sampled, b.progress = now, 0
	if !s.resyncs && s.progress == 0 && b.steps.idle() {
		b.active.Store(false)
		return
	}
	b.pacer.next(s)
	b.admitResyncs(now)
	b.admitSteps()
	time.AfterFunc(interval, b.tick)
}
