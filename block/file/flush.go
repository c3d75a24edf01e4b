package file

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
)

// Failed is the sticky error of a failed flush (block.Failer).
func (s *File) Failed() error { return s.failed() }

// failed returns the sticky error. A store whose flush failed takes no more
// writes either: they could not be made durable.
func (s *File) failed() error {
	if e := s.flushErr.Load(); e != nil {
		return *e
	}
	return nil
}

func (s *File) flushFailed(err error) error {
	e := fmt.Errorf("%s: %w: %w", s.path, block.ErrFlushFailed, err)
	if s.flushErr.CompareAndSwap(nil, &e) {
		s.marker.begin() // and never ends
		s.log.Error("flush failed: the store accepts no more writes", zap.Error(err))
	}
	return *s.flushErr.Load()
}

// syncs are those of a store in the page cache that are under way. Each is closed at its end.
type syncs struct {
	sync.Mutex
	under []chan struct{}
}

// together runs a sync. The kernel tells of a lost page once, and of several syncs at the same time any
// may be the one: that it has said nothing to this one counts when the others are back.
func (s *File) together(do func() error) error {
	s.marker.begin()
	defer s.marker.end()
	if s.uncached() {
		return do()
	}
	all, own := s.syncs, make(chan struct{})
	all.Lock()
	all.under = append(all.under, own)
	all.Unlock()

	err := do()
	close(own)

	all.Lock()
	all.under = slices.DeleteFunc(all.under, func(c chan struct{}) bool { return c == own })
	others := slices.Clone(all.under)
	all.Unlock()
	if err != nil {
		return err
	}
	for _, c := range others {
		<-c
	}
	return s.failed()
}

func (s *File) flush() error { return s.together(s.datasync) }

func (s *File) datasync() error {
	if err := s.failed(); err != nil {
		return err
	}
	for {
		err := fdatasync(s.fd)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return s.flushFailed(err)
		}
		return nil
	}
}

// Tests replace them.
var (
	fdatasync = unix.Fdatasync
	pwritev2  = unix.Pwritev2
)

// Flush makes every write that returned before durable.
func (s *File) Flush(ctx context.Context) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	defer s.life.RUnlock()
	if s.Info().Caps.ReadOnly {
		return nil
	}
	return s.flush()
}
