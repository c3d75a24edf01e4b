package block

import (
	"sync"
	"sync/atomic"
)

// Batch is the set of commands submitted by one Push. It holds a single read lock until all of them
// have completed, so that closing or changing a store waits for the commands in flight.
type Batch struct {
	left atomic.Int64
	lock *sync.RWMutex
}

// NewBatch returns a batch of n commands. Leave must be called once for each command and once by
// the submitter. The caller holds lock for reading, and the batch takes over that lock.
func NewBatch(lock *sync.RWMutex, n int) *Batch {
	b := &Batch{lock: lock}
	b.left.Store(int64(n) + 1)
	return b
}

// Leave removes one reference to the batch. The last call releases the lock.
func (b *Batch) Leave() {
	if b.left.Add(-1) == 0 {
		b.lock.RUnlock()
	}
}
