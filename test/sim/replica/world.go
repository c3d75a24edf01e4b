// Package replica simulates the replicas of a volume in one process with a virtual clock. It runs
// block/replica/core, the same package that clusterd uses. Stores, metadata, streams, clocks and
// the Raft log are simulated, and a seed determines the whole run. Porcupine checks what the
// clients observed, and the invariants passed to world.check check the replicas' behavior.
package replica

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/test/sim/events"
)

// world holds the true time, the random source and the first violation.
type world struct {
	r      *rand.Rand
	now    time.Duration
	q      events.Queue
	seq    uint64
	broken string
	trace  []string
	loud   bool
	seen   map[string]int
}

func (w *world) after(d time.Duration, f func()) {
	w.seq++
	w.q.Push(events.Event{At: w.now + max(0, d), Seq: w.seq, What: f})
}

func (w *world) run(end time.Duration) {
	for len(w.q) > 0 && w.broken == "" && w.q[0].At <= end {
		e := w.q.Pop()
		w.now = e.At
		e.What()
	}
	w.now = end
}

func (w *world) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(w.r.Int64N(int64(hi-lo)+1))
}

func (w *world) chance(p float64) bool { return w.r.Float64() < p }

// check checks one case of an invariant.
func (w *world) check(name string, ok bool, format string, a ...any) {
	w.seen[name]++
	if !ok && w.broken == "" {
		w.broken = name + ": " + fmt.Sprintf(format, a...)
		w.logf("VIOLATION %s", w.broken)
	}
}

func (w *world) logf(format string, a ...any) {
	if !w.loud {
		return
	}
	w.trace = append(w.trace, fmt.Sprintf("%10.6fs ", w.now.Seconds())+fmt.Sprintf(format, a...))
}

// clock is a node's CLOCK_BOOTTIME. It stops when a hypervisor pauses the node, but not on SIGSTOP.
type clock struct {
	w    *world
	rate float64
	base env.Boot
	mark time.Duration
	held bool
}

func (c *clock) now() env.Boot {
	if c.held {
		return c.base
	}
	return c.base.Add(time.Duration(float64(c.w.now-c.mark) * c.rate))
}

func (c *clock) hold(on bool) { c.base, c.mark, c.held = c.now(), c.w.now, on }

// until returns how long, in true time, the node must wait for its clock to reach b.
func (c *clock) until(b env.Boot) time.Duration {
	return time.Duration(float64(b.Sub(c.now()))/c.rate) + time.Microsecond
}
