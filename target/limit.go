package target

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// Limits are the I/O rate limits of a volume. 0 means unlimited.
type Limits struct {
	IOPS  int64 // reads and writes per second
	Bytes int64 // per second
	// Burst is how much idle time a volume may save up and then use at once.
	Burst time.Duration
}

// limiter paces the commands of a logical unit. A command starts when the time slots of earlier
// commands have elapsed, and waiting commands start in FIFO order.
//
// A command is charged only when it starts, so waiting commands follow a changed limit and aborted
// commands cost nothing. That matters because hosts abort and resend commands that wait too long.
// If the retries had to wait behind the aborted commands, nothing would ever complete.
type limiter struct {
	l atomic.Pointer[Limits] // nil: none; changed with mu held

	// mu guards what follows. Lock order: session.mu → limiter.mu → pool.mu.
	mu      sync.Mutex
	next    [2]int64    // earliest next start, by IOPS and by bytes
	waiting []waiter    // in order of arrival
	timer   *time.Timer // runs while commands are waiting
}

// waiter is a waiting command of n bytes. since is its arrival time in ns since the server's start.
type waiter struct {
	t        *task
	n, since int64
	turn     chan struct{} // for a running command: closed instead of submitting t
}

// set changes the limits, including for waiting commands.
func (r *limiter) set(l Limits) {
	to := &l
	if l.IOPS == 0 && l.Bytes == 0 {
		to = nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if old := r.l.Load(); old == to || old != nil && *old == l {
		return
	}

	r.next = [2]int64{} // the old limit no longer delays commands
	for i := range r.waiting {
		w := &r.waiting[i]
		w.since = w.t.c.srv.now() // time under the old limit earns no credit
	}
	r.release(&l)
	r.l.Store(to) // last, because a command that sees no limit skips the queue
}

// wait returns how long the next command must wait. now is in ns.
func (r *limiter) wait(now int64) time.Duration {
	return time.Duration(max(r.next[0], r.next[1], now) - now)
}

// charge charges a command of n bytes. The time counts from its arrival, so that a late timer does
// not lower the rate.
func (r *limiter) charge(l *Limits, n, since int64) {
	for i, cost := range l.costs(n) {
		r.next[i] = max(r.next[i], since-int64(l.Burst)) + cost
	}
}

// hold reports whether a command of n bytes must wait. If so, the command is submitted to the pool
// when its turn comes.
func (r *limiter) hold(t *task, n int64) bool { return r.holdWaiter(waiter{t: t, n: n}) }

func (r *limiter) holdWaiter(w waiter) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.l.Load()
	if l == nil {
		return false
	}
	w.since = w.t.c.srv.now()
	if len(r.waiting) == 0 {
		wait := r.wait(w.since)
		if wait == 0 {
			r.charge(l, w.n, w.since)
			return false
		}
		r.wakeIn(wait)
	}
	r.waiting = append(r.waiting, w)
	return true
}

// release starts the commands that are due under l. mu is held.
func (r *limiter) release(l *Limits) {
	for len(r.waiting) > 0 {
		w := r.waiting[0]
		if wait := r.wait(w.t.c.srv.now()); wait > 0 {
			r.wakeIn(wait)
			return
		}
		r.charge(l, w.n, w.since)
		r.dismiss(0)
	}
}

// cancel ends the wait of an aborted command, if it is still waiting.
func (r *limiter) cancel(t *task) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.waiting, func(w waiter) bool { return w.t == t }); i >= 0 {
		r.dismiss(i)
	}
}

// dismiss hands a waiter to the pool. mu is held, which preserves the order.
func (r *limiter) dismiss(i int) {
	w := r.waiting[i]
	if i == 0 { // common case; avoids moving the others
		r.waiting[0] = waiter{}
		r.waiting = r.waiting[1:]
	} else {
		r.waiting = slices.Delete(r.waiting, i, i+1)
	}
	if len(r.waiting) == 0 {
		r.timer.Stop()
	}
	if w.turn != nil {
		close(w.turn)
	} else {
		w.t.lu.pool.submit(w.t)
	}
}

// wakeIn schedules a check of the waiting commands after d. mu is held.
func (r *limiter) wakeIn(d time.Duration) {
	if r.timer != nil {
		r.timer.Reset(d)
		return
	}
	r.timer = time.AfterFunc(d, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.release(r.l.Load()) // without limits, no command is waiting
	})
}

// costs returns the time in ns charged for a command of n bytes, by IOPS and by bytes.
func (l *Limits) costs(n int64) [2]int64 {
	return [2]int64{int64(share(1, l.IOPS)), int64(share(n, l.Bytes))}
}

// share returns the time in ns that n units take at the given rate per second.
func share(n, rate int64) float64 {
	if rate == 0 {
		return 0
	}
	return float64(n) / float64(rate) * float64(time.Second)
}

// piece is called before each call to the backend of u by a command that moves more bytes than it
// carries. It waits until the limits of u allow n bytes, in turn with the commands that wait.
func (x *exec) piece(u *logicalUnit, n int64) error {
	x.waitFor(nil)
	if turn := make(chan struct{}); u.limit.l.Load() != nil && u.limit.holdWaiter(waiter{t: x.task, n: n, turn: turn}) {
		for waiting := true; waiting; {
			select {
			case <-turn:
				waiting = false
			case <-time.After(50 * time.Millisecond):
				if x.gone() {
					u.limit.cancel(x.task)
				}
			}
		}
	}
	if x.gone() {
		return errAborted
	}
	x.waitFor(u)
	return nil
}

// pacedPieces is like pieces but applies the rate limits of the command's volume.
func (x *exec) pacedPieces(off, n int64, do func(off, n int64) error) error {
	return pieces(off, n, func(off, n int64) error {
		if err := x.piece(x.lu, n); err != nil {
			return err
		}
		return do(off, n)
	})
}

// delayed applies the volume's rate limits and reports whether the command must wait. The command
// keeps its range lock, so overlapping commands wait with it. An abort ends the wait.
func (t *task) delayed() bool {
	if t.counted || t.lu == nil || t.lu.limit.l.Load() == nil || !t.cdb.Cmd.Has(scsi.FLBA) ||
		t.cdb.Cmd.Effect != scsi.EffectRead && t.cdb.Cmd.Effect != scsi.EffectWrite {
		return false
	}
	t.counted = true
	n := int64(t.want)
	if t.cdb.Cmd.Effect == scsi.EffectRead {
		n = min(int64(t.edtl), int64(t.transferLength()))
	}
	if !t.lu.limit.hold(t, n) {
		return false
	}
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if t.aborted {
		t.lu.limit.cancel(t)
	} else {
		t.onAbort = func() { t.lu.limit.cancel(t) }
	}
	return true
}
