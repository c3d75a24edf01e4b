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

// Failed returns the sticky error of a failed flush (block.Failer).
func (s *File) Failed() error { return s.failed() }

// failed returns the sticky error. A store whose flush has failed also rejects writes, because they
// could not be made durable.
func (s *File) failed() error {
	if e := s.flushErr.Load(); e != nil {
		return *e
	}
	return nil
}

func (s *File) flushFailed(err error) error {
	e := fmt.Errorf("%s: %w: %w", s.path, block.ErrFlushFailed, err)
	if s.flushErr.CompareAndSwap(nil, &e) {
		s.marker.begin() // never ended, so the marker stays set
		s.log.Error("flush failed; the backing store accepts no more writes", zap.Error(err))
	}
	return *s.flushErr.Load()
}

// syncs tracks the syncs in progress on a store that uses the page cache. Each channel is closed
// when its sync returns.
type syncs struct {
	sync.Mutex
	under []chan struct{}
}

// runSync runs a sync. The kernel reports a lost page only once, to any one of several concurrent
// syncs. A successful sync can therefore be trusted only after the concurrent ones have returned.
func (s *File) runSync(do func() error) error {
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

func (s *File) flush() error { return s.runSync(s.datasync) }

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

// Tests replace these system calls.
var (
	fdatasync = unix.Fdatasync
	pwritev2  = unix.Pwritev2
)

// Flush makes all writes that returned before the call durable.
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
