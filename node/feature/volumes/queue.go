package volumes

import (
	"context"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// queue limits the number of concurrent changes, and starts them in arrival order. A CSI driver or
// a script may request a hundred volumes at once. Running them all concurrently starved the control
// process of CPU time, and leases expired. Queued changes finish just as quickly.
type queue struct {
	once  sync.Once
	slots chan struct{} // blocked senders proceed in FIFO order
}

const (
	// queueSlots is how many changes run at a time.
	queueSlots = 4
	// maxSlotTime is how long a change may hold its slot. It is longer than the actual work of
	// any change. A change that is still running by then is waiting for a slow or lost node, and
	// should not delay other changes.
	maxSlotTime = 2 * time.Second
)

// enter waits for a free slot or until ctx is done. The slot is released when leave is called, or
// after maxSlotTime.
func (q *queue) enter(ctx context.Context) (leave func(), err error) {
	q.once.Do(func() { q.slots = make(chan struct{}, queueSlots) })
	select {
	case q.slots <- struct{}{}:
	case <-ctx.Done():
		return nil, api.Errorf(api.CodeTimeout, "",
			"timed out waiting behind other changes, so this change was not started; repeat the request")
	}

	t := time.AfterFunc(maxSlotTime, func() { <-q.slots })
	return func() {
		if t.Stop() {
			<-q.slots
		}
	}, nil
}

// Queued returns a handler that runs h when the queue of changes of m has a free slot.
func Queued[Q, R any](m *Catalog, h httpapi.Func[Q, R]) httpapi.Func[Q, R] {
	return func(ctx context.Context, who api.Principal, q Q) (none R, _ error) {
		leave, err := m.queue.enter(ctx)
		if err != nil {
			return none, err
		}
		defer leave()
		return h(ctx, who, q)
	}
}
