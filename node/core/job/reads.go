package job

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// keptFor is how long a read waits for the repetition of its request.
const keptFor = time.Minute

// Reads runs reads that may take longer than one request is allowed to. They change nothing, so they need no
// record in the cluster state. The zero value is ready for concurrent use.
type Reads[T any] struct {
	mu     sync.Mutex
	parked map[string]*read[T] // the reads that no request is waiting for
}

type read[T any] struct {
	cancel     context.CancelCauseFunc
	progressed atomic.Bool
	expiry     *time.Timer
	done       chan struct{} // is closed when value and err are set
	value      T
	err        error
}

// Read describes one read.
type Read[T any] struct {
	// Key is equal for requests that have the same result.
	Key string
	// Subject names what is read, such as "repository r".
	Subject string
	// Run does the work, and calls progressed whenever it has advanced.
	Run func(ctx context.Context, progressed func()) (T, error)
}

// Do returns the result of a read, which runs at most until lifetime ends. If the deadline of the request passes
// first and the read has advanced during the request, Do returns an error with api.ReasonInProgress. The read then
// continues, and the next request with its key waits for it. A read that has not advanced is canceled.
func (rs *Reads[T]) Do(request, lifetime context.Context, h Host, q Read[T]) (T, error) {
	r := rs.take(q.Key, nil)
	if r == nil {
		ctx, cancel := context.WithCancelCause(lifetime)
		r = &read[T]{cancel: cancel, done: make(chan struct{})}
		h.Go(func() {
			defer cancel(nil)
			defer close(r.done)
			r.value, r.err = q.Run(ctx, func() { r.progressed.Store(true) })
		})
	}
	select {
	case <-r.done:
	case <-request.Done():
		if r.progressed.Swap(false) && errors.Is(request.Err(), context.DeadlineExceeded) {
			rs.park(q.Key, r)
			var zero T
			return zero, api.Errorf(api.CodeTimeout, "repeat the command within a minute to continue, or raise --timeout",
				"the cluster is still reading %s", q.Subject).WithReason(api.ReasonInProgress)
		}
		r.cancel(request.Err())
		<-r.done
	}
	return r.value, r.err
}

// take removes the parked read with a key and returns it, or returns nil. If only is set, it takes no other read.
func (rs *Reads[T]) take(key string, only *read[T]) *read[T] {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := rs.parked[key]
	if r == nil || only != nil && r != only {
		return nil
	}
	delete(rs.parked, key)
	r.expiry.Stop()
	return r
}

func (rs *Reads[T]) park(key string, r *read[T]) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.parked[key] != nil { // the repetition continues that read, which is further ahead
		r.cancel(nil)
		return
	}
	if rs.parked == nil {
		rs.parked = map[string]*read[T]{}
	}
	rs.parked[key] = r
	r.expiry = time.AfterFunc(keptFor, func() {
		if rs.take(key, r) != nil {
			r.cancel(nil)
		}
	})
}
