package local

import (
	"io"
	"net"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Conn is a connection with low-overhead reads and writes. Package net notifies the Go scheduler of
// each system call, and the scheduler then wakes a thread to monitor the call. When locks are
// handed over in 50-byte messages, that costs as much as everything else together. Conn's system
// calls never block, so they need no monitoring.
type Conn struct {
	net.Conn
	raw     syscall.RawConn // nil if not a socket; calls then go to the net.Conn
	in, out way
}

// Quick wraps c in a Conn.
func Quick(c net.Conn) *Conn {
	q := &Conn{Conn: c}
	if s, ok := c.(syscall.Conn); ok {
		q.raw, _ = s.SyscallConn()
	}
	q.in.try, q.out.try = q.in.read, q.out.write
	return q
}

// way holds the state of the current operation in one direction of a connection.
type way struct {
	sync.Mutex
	try  func(fd uintptr) bool // cached, because a new method value would allocate
	p    []byte
	n    int
	err  error
	once bool // return instead of waiting when the socket is full
}

// Read implements net.Conn.
func (q *Conn) Read(p []byte) (int, error) {
	if q.raw == nil || len(p) == 0 {
		return q.Conn.Read(p)
	}
	n, err := q.in.run(p, q.raw.Read, false)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

// Write implements net.Conn.
func (q *Conn) Write(p []byte) (int, error) {
	if q.raw == nil {
		return q.Conn.Write(p)
	}
	return q.out.run(p, q.raw.Write, false)
}

// Try writes as much of p as it can without blocking, which may be nothing. It must not be called
// while a Write is in progress.
func (q *Conn) Try(p []byte) (int, error) {
	if q.raw == nil || len(p) == 0 {
		return 0, nil
	}
	return q.out.run(p, q.raw.Write, true)
}

func (w *way) run(p []byte, do func(func(uintptr) bool) error, once bool) (int, error) {
	w.Lock()
	defer w.Unlock()
	w.p, w.n, w.err, w.once = p, 0, nil, once
	err := do(w.try)
	w.p = nil
	if err == nil {
		err = w.err
	}
	return w.n, err
}

// read tries to receive, and reports whether the operation is complete.
func (w *way) read(fd uintptr) bool {
	n, e := now(unix.SYS_RECVFROM, fd, w.p)
	if e == unix.EAGAIN {
		return false
	}
	if e != 0 {
		w.err = e
		return true
	}
	w.n = n
	received()
	return true
}

// write tries to send the rest of p, and reports whether the operation is complete.
func (w *way) write(fd uintptr) bool {
	sent()
	for w.n < len(w.p) {
		n, e := now(unix.SYS_SENDTO, fd, w.p[w.n:])
		if e == unix.EAGAIN {
			return w.once
		}
		if e != 0 {
			w.err = e
			return true
		}
		w.n += n
	}
	return true
}

// now makes a nonblocking send or receive system call.
func now(call, fd uintptr, p []byte) (int, unix.Errno) {
	for {
		n, _, e := unix.RawSyscall6(call, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)),
			unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, 0, 0)
		if e != unix.EINTR {
			return int(n), e
		}
	}
}
