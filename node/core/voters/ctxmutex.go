package voters

import (
	"context"
	"sync"
)

// ctxMutex is a mutex whose wait can be canceled through a context. It is meant to be held across
// network requests. The zero value is unlocked.
type ctxMutex struct {
	once sync.Once
	free chan struct{}
}

// lock waits for the lock, or returns the error of ctx. Calling end releases the lock.
func (t *ctxMutex) lock(ctx context.Context) (end func(), err error) {
	t.once.Do(func() { t.free = make(chan struct{}, 1) })
	select {
	case t.free <- struct{}{}:
		return func() { <-t.free }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
