// Package takeover lets the goroutine that reads a connection make a call that is usually short, such
// as a write to a disk. That is faster than handing the call to another goroutine. If the call blocks,
// a new goroutine takes over reading, so that the peer's keepalives still get responses.
package takeover

import (
	"sync"
	"time"
)

// Guard watches the calls of one reader. Init must be called first.
type Guard struct {
	claim func() (read func())

	mu      sync.Mutex
	limit   time.Duration
	busy    bool   // the reader is in a call
	calls   uint64 // number of calls so far
	seen    uint64 // value of calls at the last check
	watched bool   // the timer is running
	timer   *time.Timer
}

// Init sets how long a call may take. A call that follows other calls may take twice as long. At a
// takeover, claim runs before the blocked call of Run can return, and must not block. The new reader
// then runs the function that claim has returned.
func (g *Guard) Init(limit time.Duration, claim func() (read func())) {
	g.limit, g.claim = limit, claim
}

// SetLimit changes the limit, also for a call in progress.
func (g *Guard) SetLimit(limit time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.limit, g.seen = limit, 0 // the next check only sets the timer again
}

// Run calls f, and reports whether the caller is still the reader. If it is not, the caller must no
// longer use the reader's state.
func (g *Guard) Run(f func()) (stillReader bool) {
	g.mu.Lock()
	g.busy = true
	g.calls++
	call := g.calls
	if !g.watched {
		g.watched = true
		g.watchAgain()
	}
	g.mu.Unlock()

	f()

	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.busy || g.calls != call { // the flag belongs to the new reader
		return false
	}
	g.busy = false
	return true
}

// Busy reports whether the current reader is in a call.
func (g *Guard) Busy() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.busy
}

// Stop stops the timer. The last reader calls it when it exits.
func (g *Guard) Stop() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.timer != nil {
		g.timer.Stop()
	}
}

// watchAgain schedules check. One timer covers many calls, because setting a timer wakes a thread,
// which would cost more than the call itself. The caller holds mu.
func (g *Guard) watchAgain() {
	g.seen = g.calls
	if g.timer == nil {
		g.timer = time.AfterFunc(g.limit, g.check)
	} else {
		g.timer.Reset(g.limit)
	}
}

// check takes over if the reader is still in the same call as at the previous check.
func (g *Guard) check() {
	var read func()
	g.mu.Lock()
	switch {
	case g.calls != g.seen:
		g.watchAgain()
	case g.busy:
		g.busy, g.watched, read = false, false, g.claim()
	default:
		g.watched = false
	}
	g.mu.Unlock()
	if read != nil {
		read()
	}
}
