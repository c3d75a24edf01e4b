package target

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/scsi"
)

// Limits are how much initiators may do with a volume; 0 is as much as it can.
type Limits struct {
	IOPS  int64 // reads and writes a second
	Bytes int64 // a second
	// Burst is how much of it a volume that was idle may make up for at once.
	Burst time.Duration
}

// limiter spreads the commands of a logical unit. Each begins when those before it have had their
// time; who finds that in the future waits, and nobody overtakes. A command is booked only when it
// begins, so what waits follows a new limit, and what is aborted has cost nothing. Hosts give up
// what waits for long and send it again: if that were behind what they have given up, nothing would
// ever be done.
type limiter struct {
	l atomic.Pointer[Limits] // nil: none; changed with mu held

	// mu guards what follows. Lock order: session.mu → limiter.mu → pool.mu.
	mu      sync.Mutex
	next    [2]int64    // when the next one may begin, by number and by bytes
	waiting []waiter    // in order of arrival
	timer   *time.Timer // runs while any waits
}

// waiter is a command of n bytes that waits since a time, in ns since the server's start.
type waiter struct {
	t        *task
	n, since int64
	turn     chan struct{} // of a command that is running: it is closed instead of submitting t
}

// set changes the limits, also for the commands that wait.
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

	r.next = [2]int64{} // the old limit holds nobody up any more
	for i := range r.waiting {
		w := &r.waiting[i]
		w.since = w.t.c.srv.now() // nor is the time under it saved up
	}
	r.release(&l)
	r.l.Store(to) // last: who finds none does not look for others that wait
}

// wait is how long the next command has to wait at a time now, in ns.
func (r *limiter) wait(now int64) time.Duration {
	return time.Duration(max(r.next[0], r.next[1], now) - now)
}

// book gives a command of n bytes its time. That counts from when it came, so that a timer which
// is late does not lower the rate.
func (r *limiter) book(l *Limits, n, since int64) {
	for i, cost := range l.costs(n) {
		r.next[i] = max(r.next[i], since-int64(l.Burst)) + cost
	}
}

// hold tells whether a command of n bytes has to wait. Then it goes to the pool in its turn.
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
			r.book(l, w.n, w.since)
			return false
		}
		r.wakeIn(wait)
	}
	r.waiting = append(r.waiting, w)
	return true
}

// release lets the commands begin whose time has come under l. mu is held.
func (r *limiter) release(l *Limits) {
	for len(r.waiting) > 0 {
		w := r.waiting[0]
		if wait := r.wait(w.t.c.srv.now()); wait > 0 {
			r.wakeIn(wait)
			return
		}
		r.book(l, w.n, w.since)
		r.dismiss(0)
	}
}

// cancel ends the wait of a command that was aborted, if it still waits.
func (r *limiter) cancel(t *task) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.waiting, func(w waiter) bool { return w.t == t }); i >= 0 {
		r.dismiss(i)
	}
}

// dismiss hands a waiter to the pool. mu is held, which keeps their order.
func (r *limiter) dismiss(i int) {
	w := r.waiting[i]
	if i == 0 { // as a rule: the others need not be moved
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

// wakeIn has those that wait looked at in a while. mu is held.
func (r *limiter) wakeIn(d time.Duration) {
	if r.timer != nil {
		r.timer.Reset(d)
		return
	}
	r.timer = time.AfterFunc(d, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.release(r.l.Load()) // without limits nobody waits
	})
}

// costs is the time in ns that a command of n bytes has, by number and by bytes.
func (l *Limits) costs(n int64) [2]int64 {
	return [2]int64{int64(share(1, l.IOPS)), int64(share(n, l.Bytes))}
}

// share is the time in ns that n has at a rate a second.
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

// pacedPieces is pieces within the limits of the command's volume.
func (x *exec) pacedPieces(off, n int64, do func(off, n int64) error) error {
	return pieces(off, n, func(off, n int64) error {
		if err := x.piece(x.lu, n); err != nil {
			return err
		}
		return do(off, n)
	})
}

// delayed has a command wait as the limits of its volume say, and tells whether it does. It has its
// range: what overlaps it waits with it. An abort ends the wait.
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
