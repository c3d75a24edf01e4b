package snap

import (
	"context"
	"sync/atomic"
)

// barrier holds new writes while those in flight complete. Unlike with an RWMutex, the holder can
// stop waiting.
type barrier struct {
	inFlight atomic.Int64
	held     atomic.Pointer[chan struct{}] // the channel is closed when the hold ends
	idle     chan struct{}                 // receives a token when the last write leaves during a hold
}

// tryEnter admits a write unless writes are held. An admitted write must call leave.
func (b *barrier) tryEnter() bool {
	b.inFlight.Add(1)
	if b.held.Load() == nil {
		return true
	}
	b.leave()
	return false
}

// enter is like tryEnter, but waits.
func (b *barrier) enter() {
	for !b.tryEnter() {
		if end := b.held.Load(); end != nil {
			<-*end
		}
	}
}

func (b *barrier) leave() {
	if b.inFlight.Add(-1) == 0 && b.held.Load() != nil {
		select {
		case b.idle <- struct{}{}:
		default:
		}
	}
}

// hold returns when no write is in flight. New writes wait until release is called.
func (b *barrier) hold(ctx context.Context) (release func(), err error) {
	end := make(chan struct{})
	for !b.held.CompareAndSwap(nil, &end) {
		if other := b.held.Load(); other != nil {
			select {
			case <-*other:
			case <-ctx.Done():
				return nil, context.Cause(ctx)
			}
		}
	}
	release = func() {
		b.held.Store(nil)
		close(end)
	}
	for b.inFlight.Load() > 0 {
		select {
		case <-b.idle:
		case <-ctx.Done():
			release()
			return nil, context.Cause(ctx)
		}
	}
	return release, nil
}
