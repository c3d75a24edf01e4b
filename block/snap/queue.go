package snap

import (
	"cmp"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/block"
)

// request asks for the blocks [from, to) to be preserved.
type request struct {
	from, to int64
	done     func(error) // must not block
}

func newRequest(off, n int64, done func(error)) request {
	return request{off / BlockSize, blocksIn(off + n), done}
}

// preserveQueue holds the requests that wait for the next batch. One goroutine at a time serves it,
// so all writes that arrive during one batch share the sync of the next.
type preserveQueue struct {
	waiting atomic.Bool // requests is not empty

	mu       sync.Mutex
	requests []request
	running  bool
}

func (q *preserveQueue) add(r request) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.requests = append(q.requests, r)
	q.waiting.Store(true)
}

// claim reports whether the caller must start runQueue.
func (q *preserveQueue) claim() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	was := q.running
	q.running = true
	return !was
}

// take returns requests for at most maxBatch blocks. If it has cut the last one short, rest is the
// remainder. If it returns none, the claim has ended.
func (q *preserveQueue) take() (taken []request, rest *request) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := 0
	for room := int64(maxBatch); n < len(q.requests) && room > 0; n++ {
		r := &q.requests[n]
		if r.to-r.from > room {
			rest = &request{r.from + room, r.to, r.done}
			r.to = rest.from
		}
		room -= r.to - r.from
	}
	taken, q.requests = q.requests[:n:n], q.requests[n:]
	q.running = n > 0
	if len(q.requests) == 0 {
		q.requests = nil
		q.waiting.Store(false)
	}
	return taken, rest
}

// runQueue serves the queue until it is empty.
func (d *Device) runQueue() {
	for {
		requests, rest := d.queue.take()
		if len(requests) == 0 {
			return
		}
		err := d.preserveOrGiveUp(requests)
		if rest != nil && err == nil {
			requests = requests[:len(requests)-1]
			d.queue.add(*rest) // at the end, so that a large discard does not starve other writes
		}
		for _, r := range requests {
			r.done(err)
		}
		d.Push()
	}
}

// preserve returns when the ranges may be overwritten.
func (d *Device) preserve(ranges []block.Extent) (err error) {
	results := make(chan error, len(ranges))
	for _, r := range ranges {
		d.queue.add(newRequest(r.Off, r.Len, func(err error) { results <- err }))
	}
	if d.queue.claim() {
		go d.runQueue()
	}
	for range ranges {
		err = cmp.Or(err, <-results)
	}
	return err
}
