package supervisor

import "sync"

// cell holds the latest value and notifies waiters when it changes. Older values are dropped
// deliberately, because every value is a complete snapshot.
type cell[T any] struct {
	mu   sync.Mutex
	v    T
	gen  uint64 // 0 until the first set
	next chan struct{}
}

func newCell[T any]() *cell[T] { return &cell[T]{next: make(chan struct{})} }

// set stores a value and wakes the waiters.
func (c *cell[T]) set(v T) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.v = v
	c.gen++
	close(c.next)
	c.next = make(chan struct{})
}

// get returns the latest value, its generation, and a channel that is closed when a newer value is
// set.
func (c *cell[T]) get() (v T, gen uint64, next <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.v, c.gen, c.next
}
