package multipath

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/retry"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// request describes one I/O call on the device. Its do function may run several times.
type request struct {
	op      string
	off, n  int64
	writes  bool // the request modifies [off, off+n)
	durable bool // a write with FUA
	last    bool // the final flush, issued by Close
	do      func(context.Context, *initiator.Device) error
}

var errClosed = fmt.Errorf("multipath: %w", block.ErrClosed)

// Limits of the backoff between two attempts that both reached the logical unit.
const (
	pauseFirst = 2 * time.Millisecond
	pauseMost  = 100 * time.Millisecond
)

// drainMost is how long a call keeps waiting for its in-doubt write to settle after its context is
// done or the device is closed.
const drainMost = 10 * time.Second

func (d *Device) enter() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.closed {
		return errClosed
	}
	d.mu.calls++
	return nil
}

func (d *Device) leave() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.calls--; d.mu.calls == 0 && d.mu.idle != nil {
		close(d.mu.idle)
		d.mu.idle = nil
	}
}

func (d *Device) call(ctx context.Context, r request) error {
	fail := func(err error) error {
		if r.n == 0 && r.off == 0 {
			return fmt.Errorf("%s %s: %w", r.op, d.ID(), err)
		}
		return fmt.Errorf("%s %s [%d,+%d): %w", r.op, d.ID(), r.off, r.n, err)
	}
	if ctx.Err() != nil {
		return fail(context.Cause(ctx))
	}
	if err := d.enter(); err != nil {
		return err
	}
	defer d.leave()
	i := d.Info()
	err := i.Check(r.off, r.n)
	if errors.Is(err, block.ErrOutOfRange) {
		d.rescan(ctx, &r)
		i = d.Info()
		err = i.Check(r.off, r.n)
	}
	if err != nil {
		return fail(err)
	}
	if !r.writes {
		if err := d.attempts(ctx, &r, nil); err != nil {
			return fail(err)
		}
		return nil
	}
	switch {
	case i.Caps.ReadOnly:
		return fail(block.ErrReadOnly)
	case r.n == 0:
		return nil
	}
	s, err := d.ranges.lock(ctx, d.closing, r.off, r.n)
	if err != nil {
		return fail(err)
	}
	d.dirty.Store(true)
	var doubt *pathSession
	err = d.attempts(ctx, &r, &doubt)
	d.dirty.Store(true) // a flush that began in the meantime may not cover this write
	if doubt == nil {
		d.ranges.unlock(s)
	} else {
		// The write may still execute on the lost path. Keep its range locked until that is no
		// longer possible.
		d.wg.Go(func() {
			d.waitSessionGone(doubt, nil)
			d.ranges.unlock(s)
		})
	}
	if err != nil {
		return fail(err)
	}
	return nil
}

// attempts runs r on one path after another until the logical unit returns a final result. If
// attempts gives up while a write may still execute on a lost session, it stores that session in
// *doubt.
func (d *Device) attempts(ctx context.Context, r *request, doubt **pathSession) error {
	var since time.Time // time of the first failure
	var last error
	backoff := retry.Backoff{First: pauseFirst, Max: pauseMost}
	for try := 0; ; try++ {
		l, err := d.acquire(ctx, r, &since, last)
		if err != nil {
			return err
		}
		err = d.attempt(ctx, l, r)
		if err == nil {
			return nil
		}
		if since.IsZero() {
			since = time.Now()
		}
		last = err
		lost := l.s.Err() != nil
		if lost && r.writes {
			limit := time.NewTimer(d.timeLeft(since))
			undo := context.AfterFunc(ctx, func() { limit.Reset(d.o.drain) })
			ok := d.waitSessionGone(l, limit.C)
			undo()
			limit.Stop()
			if !ok {
				*doubt = l
				return fmt.Errorf("%w: the target may still execute the write: %w", d.giveUpReason(ctx), err)
			}
		}
		switch {
		case isFinalError(err, lost):
			return err
		case ctx.Err() != nil:
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case lost:
			continue
		}
		if l.demote(err) && try == 0 {
			continue
		}
		t := time.NewTimer(backoff.Next())
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
		}
	}
}

// giveUpReason returns the reason why a call gives up.
func (d *Device) giveUpReason(ctx context.Context) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	select {
	case <-d.closing:
		return errClosed
	default:
		return block.ErrUnreachable
	}
}

// timeLeft returns how much of NoPathTimeout remains, counted from since.
func (d *Device) timeLeft(since time.Time) time.Duration {
	if d.o.NoPathTimeout < 0 {
		return 1 << 62
	}
	return max(0, d.o.NoPathTimeout-time.Since(since))
}

// acquire waits for a usable path, adds the call to the path's in-flight counters and returns the
// path's session.
func (d *Device) acquire(ctx context.Context, r *request, since *time.Time, last error) (*pathSession, error) {
	closing := d.closing
	if r.last {
		closing = nil
	}
	var limit *time.Timer
	for {
		d.mu.Lock()
		if p := d.pickLocked(r.n); p != nil {
			p.inFlight++
			p.bytes += r.n + overhead
			l := p.leg
			d.mu.Unlock()
			return l, nil
		}
		changed := d.mu.changed
		why := last
		if why == nil {
			var errs []error
			for _, p := range d.mu.paths {
				errs = append(errs, fmt.Errorf("%s: %w", p.to.Portal, p.whyLocked()))
			}
			why = errors.Join(errs...)
		}
		d.mu.Unlock()
		if limit == nil {
			if since.IsZero() {
				*since = time.Now()
			}
			limit = time.NewTimer(d.timeLeft(*since))
			defer limit.Stop()
			d.waiting.Add(1)
			defer d.waiting.Add(-1)
			d.wakePaths()
		}
		select {
		case <-changed:
		case <-limit.C:
			return nil, fmt.Errorf("%w: no usable path for %v: %w", block.ErrUnreachable, d.o.NoPathTimeout, why)
		case <-closing:
			return nil, fmt.Errorf("%w: %w", errClosed, why)
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: no usable path: %w", context.Cause(ctx), why)
		}
	}
}

// attempt runs r on one path.
func (d *Device) attempt(ctx context.Context, l *pathSession, r *request) error {
	p := l.p
	d.mu.Lock()
	load := p.bytes
	d.mu.Unlock()
	began := time.Now()
	// If the call is slow, check all paths. Another port may have taken over the logical unit
	// without any notification on this path.
	long := time.AfterFunc(slow, func() { d.waiting.Add(1); d.wakePaths() })
	if r.off+r.n > l.dev.Info().Size {
		// The logical unit has grown, and this path still has the old size. TEST UNIT READY picks
		// up the unit attention that updates it.
		_ = l.dev.Ready(ctx)
	}
	err := r.do(ctx, l.dev)
	if !long.Stop() {
		d.waiting.Add(-1)
	}
	i := l.dev.Info()
	d.mu.Lock()
	defer d.mu.Unlock()
	p.inFlight--
	p.bytes -= r.n + overhead
	if err == nil {
		now := time.Now()
		p.tookLocked(load, now.Sub(began))
		d.mu.served(l, began, now, r.writes && !r.durable && i.Caps.WriteCache)
	}
	d.sizeLocked(l, i)
	return err
}

// rescan reads the capacity on one path after another until r is within range. Not every target
// reports a capacity change, and a port that does not serve the logical unit may see the change
// later than the port that does.
func (d *Device) rescan(ctx context.Context, r *request) {
	d.mu.Lock()
	var legs []*pathSession
	for _, p := range d.mu.paths {
		if p.leg != nil {
			legs = append(legs, p.leg)
		}
	}
	d.mu.Unlock()
	for _, l := range legs {
		if l.dev.Rescan(ctx) != nil {
			continue
		}
		i := l.dev.Info()
		fits := i.Check(r.off, r.n) == nil
		d.mu.Lock()
		if fits {
			l.size = i.Size
			d.info.Store(&i)
		} else {
			d.sizeLocked(l, i)
		}
		d.mu.Unlock()
		if fits {
			return
		}
	}
}

// sizeLocked updates the device's capacity if the capacity reported on l has changed.
func (d *Device) sizeLocked(l *pathSession, i block.Info) {
	if i.Size != l.size {
		l.size = i.Size
		d.info.Store(&i)
	}
}

// isFinalError reports whether err comes from the logical unit itself, so that another path would
// return the same error.
func isFinalError(err error, lost bool) bool {
	var se *initiator.StatusError
	if !errors.As(err, &se) {
		return !lost && (errors.Is(err, block.ErrOutOfRange) || errors.Is(err, block.ErrMisaligned) ||
			errors.Is(err, block.ErrReadOnly) ||
			errors.Is(err, block.ErrMedium) || errors.Is(err, initiator.ErrProtocol))
	}
	switch {
	case se.Status == scsi.StatusReservationConflict:
		return true
	case se.Status != scsi.StatusCheckCondition, se.Sense == nil:
		return false
	}
	switch se.Sense.Key {
	case scsi.NotReady, scsi.UnitAttention, scsi.AbortedCommand:
		return false
	case scsi.IllegalRequest:
		// "Logical unit not supported" is not final. This port does not have the logical unit, or
		// no longer has it, but other ports may.
		return se.Sense.Code != scsi.ASCLUNotSupported
	}
	return true
}
