package fault

import (
	"context"
	"sync"

	"github.com/blockhouse-san/blockhouse/block"
)

// Starter adds asynchronous reads and writes (block.ReadStarter) to a store. Push runs each request
// in its own goroutine.
type Starter struct {
	block.Device
	mu sync.Mutex
	fs []func()
}

// Starts wraps d in a Starter.
func Starts(d block.Device) *Starter { return &Starter{Device: d} }

// Inner returns the underlying store (block.Wrapper).
func (s *Starter) Inner() block.Device { return s.Device }

// Starts implements block.Starter.
func (s *Starter) Starts() bool { return true }

// StartsReads implements block.ReadStarter.
func (s *Starter) StartsReads() bool { return true }

// Waits implements block.ReadStarter.
func (s *Starter) Waits() bool { return false }

// StartRead implements block.ReadStarter.
func (s *Starter) StartRead(p []byte, off int64, end block.Ender) {
	ctx := block.Vouched(context.Background())
	s.start(end, func() error { return s.ReadAt(ctx, p, off) })
}

// StartWrite implements block.Starter.
func (s *Starter) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	s.start(end, func() error { return s.WriteAt(context.Background(), p, off, fl) })
}

func (s *Starter) start(end block.Ender, do func() error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fs = append(s.fs, func() {
		end.Ended(do(), 0)
		end.Told()
	})
}

// Push implements block.Starter.
func (s *Starter) Push() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.fs {
		go f()
	}
	s.fs = nil
}
