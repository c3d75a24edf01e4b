package file

import (
	"context"
	"errors"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/kernel/aio"
)

// pendingBatch holds the requests that were started but not yet pushed. They do not hold the
// store's lock, because the caller may wait for a lock between two requests.
type pendingBatch struct {
	sync.Mutex
	fs []*asyncRequest
}

// asyncRequest is an asynchronous read or write.
type asyncRequest struct {
	aio.Request
	s      *File
	b      *block.Batch
	end    block.Ender
	late   bool // it continues in a goroutine
	marked bool // the store's SyncMarker counts it
}

// StartsReads reports whether the store uses kernel AIO, which needs no thread per request
// (block.ReadStarter). AIO through the page cache would block anyway.
func (s *File) StartsReads() bool { return s.uncached() && s.engine.get(s.log) != nil }

// Starts returns the same as StartsReads.
func (s *File) Starts() bool { return s.StartsReads() }

// Waits implements block.ReadStarter.
func (s *File) Waits() bool { return false }

// StartRead is the asynchronous form of ReadAt.
func (s *File) StartRead(p []byte, off int64, end block.Ender) {
	s.start(&asyncRequest{s: s, end: end, Request: aio.Request{P: p, Off: off}})
}

// StartWrite is the asynchronous form of WriteAt.
func (s *File) StartWrite(p []byte, off int64, fl block.Flags, end block.Ender) {
	s.start(&asyncRequest{s: s, end: end,
		Request: aio.Request{P: p, Off: off, Write: true, Sync: fl&block.FUA != 0 || s.cache == Sync}})
}

func (s *File) start(f *asyncRequest) {
	f.FD, f.End = s.fd, f
	s.started.Lock()
	s.started.fs = append(s.started.fs, f)
	s.started.Unlock()
}

// Push submits all started requests.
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
			f.complete(err)
		}
		return
	}

	b := block.NewBatch(&s.life, len(fs))
	rs := make([]*aio.Request, 0, len(fs))
	for _, f := range fs {
		f.b = b
		switch err := f.check(); {
		case err != nil || len(f.P) == 0:
			f.complete(err)
			b.Leave()
		case !s.StartsReads() || !block.Aligned(f.P, s.memAlign):
			f.runInGoroutine(f.do)
		default:
			if f.marked = f.Sync; f.marked {
				s.marker.begin()
			}
			rs = append(rs, &f.Request)
		}
	}
	if len(rs) > 0 {
		for _, r := range rs[s.engine.submit(rs):] {
			f := r.End.(*asyncRequest)
			f.runInGoroutine(f.do)
		}
	}
	b.Leave()
}

// check performs the same validation as ReadAt and WriteAt.
func (f *asyncRequest) check() error {
	n := int64(len(f.P))
	if !f.Write {
		return f.s.Info().Check(f.Off, n)
	}
	if err := f.s.writable(f.Off, n); err != nil {
		return err
	}
	return f.wrapError(f.s.checkReserve(f.Off, n))
}

// do performs the I/O synchronously.
func (f *asyncRequest) do() error {
	if f.Write {
		return f.s.write(f.P, f.Off, f.Sync)
	}
	return f.s.read(f.P, f.Off)
}

// runInGoroutine runs do in a goroutine, for a request that kernel AIO did not accept or did not
// complete.
func (f *asyncRequest) runInGoroutine(do func() error) {
	f.late = true
	go func() {
		err := f.wrapError(do())
		f.leave()
		f.complete(err)
	}()
}

func (f *asyncRequest) leave() {
	if f.marked {
		f.s.marker.end()
	}
	f.b.Leave()
}

func (f *asyncRequest) complete(err error) {
	f.end.Ended(err, env.Real{}.Now())
	f.end.Told()
}

// wrapError adds the operation and its range to err.
func (f *asyncRequest) wrapError(err error) error {
	if err == nil {
		return nil
	}
	op := opRead
	if f.Write {
		op = "write"
	}
	return f.s.fail(op, f.Off, int64(len(f.P)), err)
}

// Done implements aio.Ender. A failed or short request is retried in a goroutine, which also
// determines the error. The exception is a failed durable write. Its sync may have reported the
// loss of another write, and the kernel reports that only once.
func (f *asyncRequest) Done(n int, err error, now env.Boot) {
	switch {
	case err == nil && n == len(f.P):
		f.leave()
		f.end.Ended(nil, now)
	case err == nil, !f.Sync, errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR), errors.Is(err, unix.ENOSPC):
		f.runInGoroutine(f.do)
	default:
		f.runInGoroutine(func() error { return f.s.synced(err, f.P, f.Off) })
	}
}

// Told implements aio.Ender.
func (f *asyncRequest) Told() {
	if !f.late {
		f.end.Told()
	}
}
