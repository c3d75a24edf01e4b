package budget

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// maxStepBytes limits the bytes that all steps together have in flight.
	maxStepBytes = 8 << 20
	// maxPause limits the pause after a step.
	maxPause = time.Second
	// hungAfter is how long a step may hold up the others. It may be waiting for another disk or node.
	hungAfter = 5 * time.Second
)

// stepQueue holds the steps that run or wait, in the order of their arrival.
type stepQueue struct {
	running int64 // bytes, including those of the steps that are in their pause
	waiting []*step
}

type step struct {
	bytes    int64
	admitted chan struct{}
}

func (q *stepQueue) idle() bool { return q.running == 0 && len(q.waiting) == 0 }

// Step calls run between Acquire and its release. It returns the error of run, or that of ctx if run was not called.
func (b *Budget) Step(ctx context.Context, n int64, run func() error) error {
	done, err := b.Acquire(ctx, n)
	if err != nil {
		return err
	}
	defer done()
	return run()
}

// Acquire waits until the budget has room for a step of n bytes. The caller calls done once after the step. While
// hosts or resyncs need the disk, one step runs at a time, and the disk is then left to them for as long as that
// step has taken. A nil Budget admits every step at once.
func (b *Budget) Acquire(ctx context.Context, n int64) (done func(), err error) {
	if err := ctx.Err(); err != nil || b == nil {
		return func() {}, err
	}
	s := &step{bytes: max(n, 1), admitted: make(chan struct{})}
	b.mu.Lock()
	b.activate()
	b.steps.waiting = append(b.steps.waiting, s)
	b.admitSteps()
	b.mu.Unlock()
	release := sync.OnceFunc(func() { b.release(s) })
	select {
	case <-s.admitted:
	case <-ctx.Done():
		release()
		return func() {}, ctx.Err()
	}

	began, hung := time.Now(), time.AfterFunc(hungAfter, release)
	return func() {
		hung.Stop()
		b.mu.Lock()
		b.progress += n
		pause := b.stepsYield()
		b.mu.Unlock()
		if pause {
			time.AfterFunc(min(time.Since(began), maxPause), release)
		} else {
			release()
		}
	}, nil
}

// release ends a step, whether it was admitted or not.
func (b *Budget) release(s *step) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := slices.Index(b.steps.waiting, s); i >= 0 {
		b.steps.waiting = slices.Delete(b.steps.waiting, i, i+1)
	} else {
		b.steps.running -= s.bytes
	}
	b.admitSteps()
}

// stepsYield reports whether hosts or resyncs need the disk. The caller holds mu.
func (b *Budget) stepsYield() bool {
	now := time.Now()
	advances := func(r *Resync) bool { return r.window > 0 && !r.isStuck(now) }
	return b.pacer.yields() || slices.ContainsFunc(b.resyncs[Incoming], advances) ||
		slices.ContainsFunc(b.resyncs[Outgoing], advances)
}

// admitSteps starts the waiting steps that fit. The caller holds mu.
func (b *Budget) admitSteps() {
	q, room := &b.steps, min(b.pacer.total(), maxStepBytes)
	if b.stepsYield() {
		room = 0
	}
	for len(q.waiting) > 0 && (q.running == 0 || q.running+q.waiting[0].bytes <= room) {
		q.running += q.waiting[0].bytes
		close(q.waiting[0].admitted)
		q.waiting = slices.Delete(q.waiting, 0, 1)
	}
}
