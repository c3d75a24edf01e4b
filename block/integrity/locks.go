package integrity

import (
	"slices"
	"sync"
)

// unitLocks keeps the data and the entry of each unit consistent. It grants ranges of units in the
// order of their requests. Readers may share a range.
type unitLocks struct {
	mu      sync.Mutex
	queue   []*unitLock // queue has the granted and the waiting requests, oldest first.
	waiting int
}

// unitLock is a request for the units [first, end).
type unitLock struct {
	first, end int64
	write      bool
	blockers   int           // blockers counts the older requests that conflict with this one.
	granted    chan struct{} // granted is closed when blockers falls to 0.
}

func (a *unitLock) conflicts(b *unitLock) bool {
	return a.first < b.end && b.first < a.end && (a.write || b.write)
}

// tryLock takes l if it can do so without waiting, and reports whether it did.
func (q *unitLocks) tryLock(l *unitLock) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if slices.ContainsFunc(q.queue, l.conflicts) {
		return false
	}
	q.queue = append(q.queue, l)
	return true
}

func (q *unitLocks) lock(l *unitLock) {
	q.mu.Lock()
	for _, older := range q.queue {
		if l.conflicts(older) {
			l.blockers++
		}
	}
	q.queue = append(q.queue, l)
	if l.blockers == 0 {
		q.mu.Unlock()
		return
	}
	q.waiting++
	l.granted = make(chan struct{})
	q.mu.Unlock()
	<-l.granted
}

func (q *unitLocks) unlock(l *unitLock) {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.queue, l)
	q.queue = slices.Delete(q.queue, i, i+1)
	for ; i < len(q.queue) && q.waiting > 0; i++ {
		if newer := q.queue[i]; l.conflicts(newer) {
			if newer.blockers--; newer.blockers == 0 {
				q.waiting--
				close(newer.granted)
			}
		}
	}
}

// lock locks the units [u, u+n).
func (d *Device) lock(u, n int64, write bool) (unlock func()) {
	l := &unitLock{first: u, end: u + n, write: write}
	d.units.lock(l)
	return func() { d.units.unlock(l) }
}
