// Package aio submits many reads and writes at once through Linux AIO, io_submit(2), without a
// waiting thread for each request. The I/O is asynchronous only for files that are open for direct
// I/O.
//
// The package does not use io_uring, which is no faster for this purpose and is forbidden in most
// containers.
package aio

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// Completer receives the completion of a request. Its methods must not block.
type Completer interface {
	// Done is called once, with the result that pread or pwrite would have returned. All requests
	// that complete in one batch get the same timestamp now.
	Done(n int, err error, now env.Boot)
	// Told is called after Done has been called for every request in the batch.
	Told()
}

// Request is a read or a write. The engine owns the Request from Submit until it calls Told, and
// owns the buffer P until it calls Done.
type Request struct {
	FD    int
	P     []byte // aligned as the file requires
	Off   int64
	Write bool
	Sync  bool // the write is durable when it completes
	End   Completer

	cb iocb
}

// iocb is struct iocb of linux/aio_abi.h, on a little-endian machine.
type iocb struct {
	data    uint64
	_       uint32
	rwFlags int32
	opcode  uint16
	_       int16
	fd      uint32
	buf     uint64
	n       uint64
	off     int64
	_       uint64
	flags   uint32
	resFD   uint32
}

// event is struct io_event.
type event struct {
	data, obj uint64
	res, res2 int64
}

const (
	opRead, opWrite = 0, 1
	flagResFD       = 1
	batch           = 64 // completions fetched per system call
)

// Engine manages one kernel AIO context and its completions.
type Engine struct {
	ctx    uintptr
	signal *os.File // an eventfd, registered with the Go poller
	fd     uint32
	reaps  atomic.Int32 // goroutines that are fetching completions
	over   sync.WaitGroup

	mu    sync.Mutex
	slots []*Request // in-flight requests; keeps them and their buffers reachable
	free  []uint32
}

// New returns an engine for up to n concurrent requests. It fails if the kernel does not support
// AIO or a container forbids it.
func New(n int) (*Engine, error) {
	e := &Engine{slots: make([]*Request, n), free: make([]uint32, n)}
	for i := range e.free {
		e.free[i] = uint32(n - 1 - i)
	}
	if _, _, err := unix.Syscall(unix.SYS_IO_SETUP, uintptr(n), uintptr(unsafe.Pointer(&e.ctx)), 0); err != 0 {
		return nil, fmt.Errorf("io_setup: %w", err)
	}
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		_, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, e.ctx, 0, 0)
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	e.fd, e.signal = uint32(fd), os.NewFile(uintptr(fd), "eventfd")
	e.over.Go(e.run)
	return e, nil
}

// Submit starts the first n requests of rs and returns n. It stops early if no slot is free or the
// kernel rejects a request, and the caller must then perform the remaining requests another way.
// Submit may block while the backing store allocates blocks for a write.
func (e *Engine) Submit(rs []*Request) (n int) {
	var room [batch]*iocb
	for n < len(rs) {
		cbs := e.take(rs[n:], room[:0])
		begun := 0
		for begun < len(cbs) {
			k, _, err := unix.Syscall(unix.SYS_IO_SUBMIT, e.ctx, uintptr(len(cbs)-begun),
				uintptr(unsafe.Pointer(&cbs[begun])))
			if err == unix.EINTR {
				continue
			}
			if err != 0 || k == 0 {
				break
			}
			begun += int(k)
		}
		n += begun
		if begun < len(cbs) || len(cbs) == 0 {
			e.give(cbs[begun:])
			return n
		}
	}
	return n
}

// Idle reports whether no request is in flight.
func (e *Engine) Idle() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.free) == len(e.slots)
}

// take assigns free slots to as many requests as possible and appends their control blocks to cbs.
func (e *Engine) take(rs []*Request, cbs []*iocb) []*iocb {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, r := range rs[:min(len(rs), cap(cbs), len(e.free))] {
		i := e.free[len(e.free)-1]
		e.free = e.free[:len(e.free)-1]
		e.slots[i] = r
		r.cb = iocb{
			data: uint64(i), fd: uint32(r.FD), off: r.Off, flags: flagResFD, resFD: e.fd,
			buf: uint64(uintptr(unsafe.Pointer(unsafe.SliceData(r.P)))), n: uint64(len(r.P)),
		}
		if r.Write {
			r.cb.opcode = opWrite
			if r.Sync {
				r.cb.rwFlags = unix.RWF_DSYNC
			}
		}
		cbs = append(cbs, &r.cb)
	}
	return cbs
}

// give frees the slots of requests that were not submitted.
func (e *Engine) give(cbs []*iocb) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, cb := range cbs {
		e.slots[cb.data] = nil
		e.free = append(e.free, uint32(cb.data))
	}
}

// run waits for completions.
func (e *Engine) run() {
	var n [8]byte
	for {
		if _, err := e.signal.Read(n[:]); err != nil {
			return // closed
		}
		e.reaps.Add(1)
		e.reap()
	}
}

// reap delivers completions. When it gets a full batch, it starts another goroutine for the next
// batch, because the callbacks encode and send responses.
func (e *Engine) reap() {
	defer e.reaps.Add(-1)
	var evs [batch]event
	var ended [batch]*Request
	for {
		n, err := e.events(evs[:])
		if n == 0 || err != nil {
			return
		}
		helped := n == batch && int(e.reaps.Load()) < runtime.GOMAXPROCS(0)
		if helped {
			e.reaps.Add(1)
			e.over.Go(e.reap)
		}

		now := env.Real{}.Now()
		e.mu.Lock()
		for i, x := range evs[:n] {
			ended[i] = e.slots[x.data]
			e.slots[x.data] = nil
			e.free = append(e.free, uint32(x.data))
		}
		e.mu.Unlock()

		for i, r := range ended[:n] {
			if res := evs[i].res; res < 0 {
				r.End.Done(0, unix.Errno(-res), now)
			} else {
				r.End.Done(int(res), nil, now)
			}
		}
		for i, r := range ended[:n] {
			r.End.Told()
			ended[i] = nil
		}
		if helped {
			return
		}
	}
}

// events fetches completions without blocking.
func (e *Engine) events(evs []event) (int, error) {
	var none unix.Timespec
	for {
		n, _, err := unix.Syscall6(unix.SYS_IO_GETEVENTS, e.ctx, 0, uintptr(len(evs)),
			uintptr(unsafe.Pointer(&evs[0])), uintptr(unsafe.Pointer(&none)), 0)
		switch err {
		case 0:
			return int(n), nil
		case unix.EINTR:
		default:
			return 0, fmt.Errorf("io_getevents: %w", err)
		}
	}
}

// Close destroys the engine. No request may be in flight.
func (e *Engine) Close() error {
	err := e.signal.Close()
	e.over.Wait()
	if _, _, no := unix.Syscall(unix.SYS_IO_DESTROY, e.ctx, 0, 0); no != 0 {
		err = errors.Join(err, fmt.Errorf("io_destroy: %w", no))
	}
	return err
}
