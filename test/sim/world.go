// Package sim runs a whole cluster in one process on a simulated clock. The replicated state
// machine, the leader's failure detection and fencing, and the workers' gates and guards are the
// same code that clusterd uses. The network, the disks, the clocks, the hosts' kernels and the Raft
// log are simulated. The simulated log is linearizable and its leader can change at any time, which
// is all that the other code may assume about Raft. The second suite tests Raft itself, with five
// real instances on the clock of testing/synctest.
//
// The first suite is fully determined by a seed. The invariants (invariants.go) are checked at each
// log entry, write, lease and fence agent action. test/sim/service checks that an exclusive service
// has at most one owner.
package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/test/sim/events"
)

// time0 is the wall clock at the start.
var time0 = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// world holds the simulated clock, the random source and the network.
type world struct {
	r    *rand.Rand
	now  time.Duration
	q    events.Queue
	seq  uint64
	cut  map[[2]int]bool // links that are down, by direction
	loss float64         // probability that a message is lost
	slow time.Duration   // maximum extra delay of a message

	broken string         // the first violation
	which  string         // the invariant that it violated
	seen   map[string]int // number of checks of each invariant
	trace  []string
	loud   bool
}

func newWorld(seed uint64) *world {
	return &world{r: rand.New(rand.NewPCG(seed, 0x9E3779B97F4A7C15)), cut: map[[2]int]bool{}, seen: map[string]int{}}
}

func (w *world) after(d time.Duration, f func()) {
	w.seq++
	w.q.Push(events.Event{At: w.now + max(0, d), Seq: w.seq, What: f})
}

// run executes events until the time end or the first violation.
func (w *world) run(end time.Duration) {
	for len(w.q) > 0 && w.broken == "" {
		e := w.q.Pop()
		if e.At > end {
			return
		}
		w.now = e.At
		e.What()
	}
}

// hold records one check of an invariant, and a violation unless ok is true.
func (w *world) hold(name string, ok bool, format string, a ...any) {
	w.seen[name]++
	if !ok {
		w.violation(name, format, a...)
	}
}

func (w *world) violation(name, format string, a ...any) {
	if w.broken == "" {
		w.which = name
		w.broken = fmt.Sprintf("%s: at %v: ", name, w.now) + fmt.Sprintf(format, a...)
		w.say("VIOLATION %s", w.broken)
	}
}

func (w *world) say(format string, a ...any) {
	line := fmt.Sprintf("%10.3fs ", w.now.Seconds()) + fmt.Sprintf(format, a...)
	w.trace = append(w.trace, line)
	if w.loud {
		fmt.Println(line)
	}
	if len(w.trace) > 400 {
		w.trace = w.trace[len(w.trace)-300:]
	}
}

func (w *world) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(w.r.Int64N(int64(hi-lo)+1))
}

func (w *world) chance(p float64) bool { return w.r.Float64() < p }

// send delivers a message from one node to another, unless the link is down or the message is lost.
func (w *world) send(from, to int, f func()) {
	if from != to && (w.cut[[2]int{from, to}] || w.chance(w.loss)) {
		return
	}
	d := w.between(50*time.Microsecond, time.Millisecond)
	if from != to && w.slow > 0 {
		d += w.between(0, w.slow)
	}
	w.after(d, f)
}

// linked reports whether two nodes can reach each other in both directions.
func (w *world) linked(a, b int) bool {
	return a == b || !w.cut[[2]int{a, b}] && !w.cut[[2]int{b, a}]
}

// clock is a node's CLOCK_BOOTTIME. It runs slightly fast or slow, and does not advance while a
// hypervisor has paused the node.
type clock struct {
	w    *world
	rate float64       // 1 means no drift
	base env.Boot      // at mark
	mark time.Duration // world time of base
	held bool
	skew time.Duration // offset of its wall clock
}

// Now implements env.Clock.
func (c *clock) Now() env.Boot {
	if c.held {
		return c.base
	}
	return c.base.Add(time.Duration(float64(c.w.now-c.mark) * c.rate))
}

// Wall implements env.Clock.
func (c *clock) Wall() time.Time { return time0.Add(c.w.now + c.skew) }

// Sleep implements env.Clock. It panics, because simulated code must never sleep.
func (*clock) Sleep(context.Context, time.Duration) error { panic("a pure part sleeps") }

func (c *clock) hold(on bool) {
	c.base, c.mark = c.Now(), c.w.now
	c.held = on
}
