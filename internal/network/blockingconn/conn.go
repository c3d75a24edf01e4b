// Package blockingconn reads TCP connections with blocking system calls instead of the Go network
// poller.
//
// When data arrives, the poller wakes one thread, which wakes further threads in case there is more
// work, and those find none. If a peer waits for each response before it sends the next request,
// these wakeups cost more than the request itself. With a blocking system call, only the reader is
// woken.
//
// A blocked reader occupies one of the runtime's processors (Ps) until the runtime reclaims it, so
// only a limited number of connections in a process use blocking reads (see Conn.Settle).
package blockingconn

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Conn is a TCP connection that can switch to blocking reads. Until Settle succeeds, it behaves
// like the connection that it wraps.
type Conn struct {
	net.Conn // same as tcp; after Settle only its addresses are usable
	tcp      *net.TCPConn
	own      atomic.Pointer[socket] // set once, by Settle

	mu     sync.Mutex // serializes Settle and Close
	closed bool
}

// New returns a Conn that wraps c and takes ownership of it.
func New(c *net.TCPConn) *Conn { return &Conn{Conn: c, tcp: c} }

// blockingConns counts the connections of this process that use blocking reads.
var blockingConns atomic.Int32

// idleTime is how long a blocking read waits before the connection gives its place to another one.
const idleTime = 250 * time.Millisecond

// Settle switches the connection to blocking reads and reports whether it now uses them. At most
// GOMAXPROCS/2 connections do so at a time. A connection that is idle for idleTime returns to the
// poller until the next call.
//
// No read or write may be in progress during the call, which may clear the write deadline. A
// connection that has been settled does not support read deadlines.
func (c *Conn) Settle() bool {
	s := c.own.Load()
	if s == nil {
		return takePlace(c.switchToBlocking)
	}
	if !s.enter() {
		return false
	}
	defer s.leave()
	return s.polled == nil || takePlace(s.leavePoller)
}

// takePlace calls settle if another connection may use blocking reads, and returns its result.
func takePlace(settle func() bool) bool {
	if int(blockingConns.Add(1)) > runtime.GOMAXPROCS(0)/2 || !settle() {
		blockingConns.Add(-1)
		return false
	}
	return true
}

func (c *Conn) switchToBlocking() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	raw, err := c.tcp.SyscallConn()
	if c.closed || err != nil {
		return false
	}
	s := &socket{began: time.Now()}
	gone := raw.Control(func(fd uintptr) { s.fd, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	if gone != nil || err != nil {
		return false
	}
	timeout := unix.NsecToTimeval(int64(idleTime))
	if unix.SetsockoptTimeval(s.fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout) != nil ||
		unix.SetNonblock(s.fd, false) != nil {
		_ = unix.Close(s.fd)
		return false
	}

	c.own.Store(s)
	_ = c.tcp.Close() // unregisters from the poller; the duplicate descriptor keeps the connection open
	return true
}

// Read implements net.Conn.
func (c *Conn) Read(p []byte) (int, error) {
	if s := c.own.Load(); s != nil {
		return s.read(p)
	}
	return c.tcp.Read(p)
}

// Poll is a non-blocking Read. It returns 0 if no data has arrived. It does not report EOF, which
// is left to Read.
func (c *Conn) Poll(p []byte) (n int, err error) {
	if len(p) == 0 {
		return 0, nil
	}
	gone := c.Control(func(fd uintptr) {
		r, _, e := unix.RawSyscall6(unix.SYS_RECVFROM, fd, uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)),
			unix.MSG_DONTWAIT, 0, 0)
		switch e {
		case 0:
			n = int(r)
		case unix.EAGAIN, unix.EINTR:
		default:
			err = os.NewSyscallError("recvfrom", e)
		}
	})
	return n, errors.Join(err, gone)
}

// Write implements net.Conn.
func (c *Conn) Write(p []byte) (int, error) {
	if c.own.Load() == nil {
		return c.tcp.Write(p)
	}
	n, err := c.WriteBuffers(&net.Buffers{p})
	return int(n), err
}

// WriteBuffers writes b with as few system calls as possible, and removes the written bytes from b.
func (c *Conn) WriteBuffers(b *net.Buffers) (int64, error) {
	if s := c.own.Load(); s != nil {
		return s.write(b)
	}
	return b.WriteTo(c.tcp)
}

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	if s := c.own.Load(); s != nil {
		s.setDeadline(t)
		return nil
	}
	return c.tcp.SetWriteDeadline(t)
}

// Control calls f with the connection's descriptor, which stays open until f returns.
func (c *Conn) Control(f func(fd uintptr)) error {
	if s := c.own.Load(); s != nil {
		if !s.enter() {
			return net.ErrClosed
		}
		defer s.leave()
		f(uintptr(s.fd))
		return nil
	}
	raw, err := c.tcp.SyscallConn()
	if err == nil {
		err = raw.Control(f)
	}
	if err != nil && c.own.Load() != nil { // Settle has replaced the descriptor in the meantime
		return c.Control(f)
	}
	return err
}

// Close implements net.Conn. Blocked reads and writes return immediately.
func (c *Conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	if s := c.own.Load(); s != nil {
		return s.close()
	}
	return c.tcp.Close()
}

// socket is a descriptor that is not registered with the Go poller.
type socket struct {
	fd    int
	began time.Time
	rest  time.Duration // time of the last yield, since began; used only by the reader
	// polled is a duplicate of fd through which an idle connection waits in the poller. While it is
	// nil, fd is in blocking mode and counts in blockingConns. Only the reader changes it.
	polled *os.File

	deadline atomic.Int64 // of writes, in ns since began; 0 = none

	mu     sync.Mutex
	users  int // calls in progress; after close, the last one closes the descriptor
	closed bool
}

func (s *socket) enter() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.users++
	return true
}

func (s *socket) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users--
	s.closeIfUnused()
}

// closeIfUnused closes the descriptor if the socket is closed and no call is using it. The caller
// holds mu.
func (s *socket) closeIfUnused() {
	if !s.closed || s.users > 0 {
		return
	}
	_ = unix.Close(s.fd)
	if s.polled != nil {
		_ = s.polled.Close()
	} else {
		blockingConns.Add(-1)
	}
}

// enterPoller gives up the blocking reads. If that fails, the next idle period tries again.
func (s *socket) enterPoller() {
	fd, err := unix.FcntlInt(uintptr(s.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return
	}
	if unix.SetNonblock(fd, true) != nil {
		_ = unix.Close(fd)
		return
	}
	s.polled = os.NewFile(uintptr(fd), "tcp")
	if s.polled.SetReadDeadline(time.Time{}) != nil && s.leavePoller() {
		return // the poller has refused the descriptor
	}
	blockingConns.Add(-1)
}

// leavePoller undoes enterPoller, and reports whether it succeeded.
func (s *socket) leavePoller() bool {
	if unix.SetNonblock(s.fd, false) != nil {
		return false
	}
	_ = s.polled.Close()
	s.polled = nil
	return true
}

func (s *socket) close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return net.ErrClosed
	}
	s.closed = true
	_ = unix.Shutdown(s.fd, unix.SHUT_RDWR) // wakes blocked calls; may fail if the peer has closed
	s.closeIfUnused()
	return nil
}

// closedOr returns net.ErrClosed if the socket was closed, because that is then the cause of err.
// Otherwise it returns err.
func (s *socket) closedOr(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return net.ErrClosed
	}
	return err
}

// yieldInterval is how long a reader runs before it yields to other goroutines. The runtime would
// preempt it after 10 ms, which costs more.
const yieldInterval = 5 * time.Millisecond

func (s *socket) read(p []byte) (int, error) {
	if !s.enter() {
		return 0, net.ErrClosed
	}
	defer s.leave()
	if now := time.Since(s.began); now-s.rest > yieldInterval {
		s.rest = now
		runtime.Gosched()
	}
	for s.polled == nil {
		n, err := unix.Read(s.fd, p)
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EAGAIN):
			s.enterPoller()
		case err != nil:
			return 0, s.closedOr(os.NewSyscallError("read", err))
		case n == 0 && len(p) > 0:
			return 0, s.closedOr(io.EOF)
		default:
			return n, nil
		}
	}
	n, err := s.polled.Read(p)
	if err != nil {
		return n, s.closedOr(err)
	}
	return n, nil
}

// maxIovecs is the maximum number of buffers in one system call (IOV_MAX).
const maxIovecs = 1024

func (s *socket) write(b *net.Buffers) (done int64, err error) {
	if !s.enter() {
		return 0, net.ErrClosed
	}
	defer s.leave()
	for len(*b) > 0 {
		if s.untilDeadline() <= 0 {
			return done, os.ErrDeadlineExceeded
		}
		n, err := unix.SendmsgBuffers(s.fd, (*b)[:min(len(*b), maxIovecs)], nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EAGAIN):
			s.waitWritable()
		case err != nil:
			return done, s.closedOr(os.NewSyscallError("sendmsg", err))
		default:
			done += int64(n)
			consume(b, n)
		}
	}
	return done, nil
}

// consume removes the first n bytes from b, and any empty buffers that follow them.
func consume(b *net.Buffers, n int) {
	for len(*b) > 0 && n >= len((*b)[0]) {
		n -= len((*b)[0])
		(*b)[0] = nil
		*b = (*b)[1:]
	}
	if n > 0 {
		(*b)[0] = (*b)[0][n:]
	}
}

// deadlinePoll is how often a blocked writer checks whether its deadline has changed.
const deadlinePoll = 500 * time.Millisecond

// waitWritable waits until the socket is writable, but no longer than deadlinePoll or the deadline.
func (s *socket) waitWritable() {
	wait := min(s.untilDeadline(), deadlinePoll)
	fds := []unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLOUT}}
	_, _ = unix.Poll(fds, int(wait/time.Millisecond)+1) // the next write reports any error
}

// untilDeadline returns the time until the write deadline, or deadlinePoll if there is no deadline.
func (s *socket) untilDeadline() time.Duration {
	d := s.deadline.Load()
	if d == 0 {
		return deadlinePoll
	}
	return time.Duration(d) - time.Since(s.began)
}

func (s *socket) setDeadline(t time.Time) {
	if t.IsZero() {
		s.deadline.Store(0)
		return
	}
	s.deadline.Store(max(int64(t.Sub(s.began)), 1))
}
