package multipath

import (
	"context"
	"slices"
	"sync"
)

// ranges serializes calls that modify overlapping blocks, in order of arrival.
type ranges struct {
	mu   sync.Mutex
	list []*span // granted and waiting, in order of arrival
}

// span is [from, to) in bytes.
type span struct {
	from, to int64
	granted  bool
	wake     chan struct{} // closed when granted; nil if granted immediately
}

func (a *span) overlaps(b *span) bool { return a.from < b.to && b.from < a.to }

// lock waits until no earlier span overlaps.
func (r *ranges) lock(ctx context.Context, closing <-chan struct{}, off, n int64) (*span, error) {
	s := &span{from: off, to: off + n}
	r.mu.Lock()
	s.granted = !slices.ContainsFunc(r.list, s.overlaps)
	if !s.granted {
		s.wake = make(chan struct{})
	}
	r.list = append(r.list, s)
	r.mu.Unlock()
	if s.wake == nil {
		return s, nil
	}
	var err error
	select {
	case <-s.wake:
		return s, nil
	case <-ctx.Done():
		err = context.Cause(ctx)
	case <-closing:
		err = errClosed
	}
	r.unlock(s)
	return nil, err
}

// unlock removes a span, whether or not it was granted.
func (r *ranges) unlock(s *span) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := slices.Index(r.list, s)
	r.list = slices.Delete(r.list, i, i+1)
next:
	for j := i; j < len(r.list); j++ { // earlier spans do not wait for s
		e := r.list[j]
		if e.granted || !e.overlaps(s) {
			continue
		}
		for _, before := range r.list[:j] {
			if before.overlaps(e) {
				continue next
			}
		}
		e.granted = true
		close(e.wake)
	}
}
