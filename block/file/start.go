package file

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/aio"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// underWay is how much I/O the kernel does at once for all stores of a process. What is more is
// done by threads. The machine has 65,536 for all processes (fs.aio-max-nr).
const underWay = 1024

// kernel is the engine that does the I/O of all stores, as long as there is one that asked for it.
var kernel struct {
	sync.Mutex
	e     *aio.Engine
	users int
}

// engine is the kernel's for one store.
type engine struct {
	e     atomic.Pointer[aio.Engine] // nil where the kernel or a container forbids it
	asked atomic.Bool                // guarded by kernel, as over
	over  bool
}

func (g *engine) get(log *zap.Logger) *aio.Engine {
	if g.asked.Load() {
		return g.e.Load()
	}
	kernel.Lock()
	defer kernel.Unlock()
	if g.asked.Load() || g.over {
		return g.e.Load()
	}
	if kernel.e == nil {
		var err error
		if kernel.e, err = aio.New(underWay); err != nil {
			log.Warn("asynchronous I/O is not available, so threads do the I/O", zap.Error(err))
		}
	}
	if kernel.e != nil {
		kernel.users++
		g.e.Store(kernel.e)
	}
	g.asked.Store(true)
	return kernel.e
}

// end is for a store that has nothing under way and is closed.
func (g *engine) end() {
	kernel.Lock()
	defer kernel.Unlock()
	g.over = true
	if g.e.Swap(nil) == nil {
		return
	}
	if kernel.users--; kernel.users == 0 {
		_ = kernel.e.Close()
		kernel.e = nil
	}
}

// started is what was started and not pushed. It holds no lock: between two of them the caller
// may wait for one.
type started struct {
	sync.Mutex
	fs []*flight
}

// flight is a read or a write that was started.
type flight struct {
	aio.Request
	s      *File
	b      *block.Batch
	end    block.Ender
	late   bool // it goes on elsewhere
	marked bool // the store's SyncMarker counts it
}

// StartsReads tells whether the kernel does the I/O of this store without a thread for each
// (block.ReadStarter). Through the page cache it would wait all the same.
func (s *File) StartsReads() bool { return s.uncached() && s.engine.get(s.log) != nil }

// Starts is StartsReads.
func (s *File) Starts() bool { return s.StartsReads() }

// Waits implements block.ReadStarter.
func (s *File) Waits() bool { return false }

// StartRead is ReadAt that does not wait.
func (s *File) StartRead(p []byte, off int64, end block.Ender) {
	s.start(&flight{s: s, end: end, Request: aio.Request{P: p, Off: off}})
}

// StartWrite is WriteAt that does not wait.
func (s *File) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	s.start(&flight{s: s, end: end,
		Request: aio.Request{P: p, Off: off, Write: true, Sync: fl&block.FUA != 0 || s.cache == Sync}})
}

func (s *File) start(f *flight) {
	f.FD, f.End = s.fd, f
	s.started.Lock()
	s.started.fs = append(s.started.fs, f)
	s.started.Unlock()
}

// Push begins what was started.
func (s *File) Push() {
	s.started.Lock()
	fs := s.started.fs
	s.started.fs = nil
	s.started.Unlock()
	if len(fs) == 0 {
		return
	}
	if err := s.enter(context.Background()); err != nil {
		for _, f := range fs {
			f.tell(err)
		}
		return
	}

	b := block.NewBatch(&s.life, len(fs))
	rs := make([]*aio.Request, 0, len(fs))
	for _, f := range fs {
		f.b = b
		switch err := f.check(); {
		case err != nil || len(f.P) == 0:
			f.tell(err)
			b.Leave()
		case !s.StartsReads() || !block.Aligned(f.P, s.memAlign):
			f.elsewhere(f.do)
		default:
			if f.marked = f.Sync; f.marked {
				s.marker.begin()
			}
			rs = append(rs, &f.Request)
		}
	}
	if len(rs) > 0 {
		for _, r := range rs[s.engine.get(s.log).Submit(rs):] {
			f := r.End.(*flight)
			f.elsewhere(f.do)
		}
	}
	b.Leave()
}

// check is what ReadAt and WriteAt ask before they begin.
func (f *flight) check() error {
	n := int64(len(f.P))
	if !f.Write {
		return f.s.Info().Check(f.Off, n)
	}
	if err := f.s.writable(f.Off, n); err != nil {
		return err
	}
	return f.named(f.s.spare(f.Off, n))
}

// do is the I/O by this thread.
func (f *flight) do() error {
	if f.Write {
		return f.s.write(f.P, f.Off, f.Sync)
	}
	return f.s.read(f.P, f.Off)
}

// elsewhere has a thread do what the kernel did not take, or did not end.
func (f *flight) elsewhere(do func() error) {
	f.late = true
	go func() {
		err := f.named(do())
		f.leave()
		f.tell(err)
	}()
}

func (f *flight) leave() {
	if f.marked {
		f.s.marker.end()
	}
	f.b.Leave()
}

func (f *flight) tell(err error) {
	f.end.Ended(err, env.Real{}.Now())
	f.end.Told()
}

// named is err with what was tried.
func (f *flight) named(err error) error {
	if err == nil {
		return nil
	}
	op := opRead
	if f.Write {
		op = "write"
	}
	return f.s.fail(op, f.Off, int64(len(f.P)), err)
}

// Done implements aio.Ender. What did not go well is done again by a thread, which also finds the
// error, but for a write that was to be durable: its sync may have told of another write that was
// lost, and it tells only once.
func (f *flight) Done(n int, err error, now env.Boot) {
	switch {
	case err == nil && n == len(f.P):
		f.leave()
		f.end.Ended(nil, now)
	case err == nil, !f.Sync, errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR), errors.Is(err, unix.ENOSPC):
		f.elsewhere(f.do)
	default:
		f.elsewhere(func() error { return f.s.synced(err, f.P, f.Off) })
	}
}

// Told implements aio.Ender.
func (f *flight) Told() {
	if !f.late {
		f.end.Told()
	}
}
