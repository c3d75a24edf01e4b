package multihome

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// connID identifies a connection by the first bytes that the client has sent. They end with the 32
// random bytes of the TLS hello.
type connID [43]byte

// minTail is the size up to which the retained bytes grow before the kernel is asked how many of
// them it still needs.
const minTail = 32 << 10

// Conn is a connection whose TCP socket can be replaced by a socket on another link.
//
// A byte that the peer's kernel has acknowledged can still be read from the peer's old socket after
// the link has failed. So a Conn needs no acknowledgments of its own, and retains only the bytes
// that its kernel may still have to retransmit.
type Conn struct {
	n             *Network
	local, remote net.Addr    // of the first socket
	answered      atomic.Bool // a byte has arrived

	// Network.mu guards these fields, which only a dialed connection uses.
	route    *route
	moving   bool
	nextMove time.Time

	// A move holds reading, writing and mu while it replaces the socket, so each of them guards tcp
	// and io.
	tcp *net.TCPConn
	io  net.Conn // tcp, or its wrapper from Prepare

	reading  sync.Mutex
	received uint64 // bytes that were taken from sockets, without duplicates
	pending  []byte // received from an old socket, and not yet read
	skip     uint64 // duplicates that the socket delivers next

	writing sync.Mutex

	mu        sync.Mutex
	incoming  bool
	id        connID
	idLen     int
	sent      uint64
	tail      []byte // the last bytes that were sent
	trimAt    int    // length of tail at which it is next trimmed
	held      bool   // a move relies on the start of tail
	paused    chan struct{}
	resending bool
	prepare   []func(net.Conn) net.Conn
	retired   []*net.TCPConn
	closed    bool
	deadlines struct{ read, write time.Time }
}

func newConn(n *Network, tcp *net.TCPConn) *Conn {
	return &Conn{n: n, local: tcp.LocalAddr(), remote: tcp.RemoteAddr(), tcp: tcp, io: tcp, trimAt: minTail}
}

// Prepare applies f to the socket of c, and to each socket that replaces it. The function f sets
// socket options, and returns its argument or a wrapper that reads and writes the socket. Prepare
// returns the connection to use, which must not have been used yet.
func Prepare(c net.Conn, f func(socket net.Conn) net.Conn) net.Conn {
	m, ok := c.(*Conn)
	if !ok {
		return f(c)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.prepare = append(m.prepare, f)
	m.io = f(m.io)
	return m
}

// Socket returns the current TCP socket of c, or nil if c has none. It must not be read or written.
func Socket(c net.Conn) *net.TCPConn {
	if m, ok := c.(*Conn); ok {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.tcp
	}
	tcp, _ := c.(*net.TCPConn)
	return tcp
}

// Read implements net.Conn.
func (c *Conn) Read(p []byte) (int, error) {
	for {
		c.reading.Lock()
		n, err := c.read(p)
		moved := c.interruption(err)
		c.reading.Unlock()
		if moved == nil {
			return n, err
		}
		<-moved
	}
}

func (c *Conn) read(p []byte) (int, error) {
	if len(c.pending) == 0 {
		return c.receive(p)
	}
	n := copy(p, c.pending)
	if c.pending = c.pending[n:]; len(c.pending) == 0 {
		c.pending = nil
	}
	return n, nil
}

// receive reads the next new bytes from the socket. The caller holds reading.
func (c *Conn) receive(p []byte) (int, error) {
	for c.skip > 0 && len(p) > 0 {
		n, err := c.io.Read(p[:min(uint64(len(p)), c.skip)])
		c.skip -= uint64(n)
		if err != nil {
			return 0, err
		}
	}
	n, err := c.io.Read(p)
	if n > 0 && c.received < uint64(len(connID{})) {
		c.answered.Store(true)
		c.identify(p[:n])
	}
	c.received += uint64(n)
	return n, err
}

// identify adds bytes to the ID of an accepted connection, and registers it when the ID is complete.
func (c *Conn) identify(p []byte) {
	if !c.incoming {
		return
	}
	c.n.mu.Lock()
	defer c.n.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idLen += copy(c.id[c.idLen:], p)
	if c.idLen == len(c.id) && !c.closed && c.n.accepted[c.id] == nil {
		c.n.accepted[c.id] = c
	}
}

// interruption returns a channel that is closed at the end of the move that has caused err. It
// returns nil if err has another cause. The caller holds reading or writing.
func (c *Conn) interruption(err error) <-chan struct{} {
	if err == nil || !errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.paused
}

// Write implements net.Conn.
func (c *Conn) Write(p []byte) (done int, err error) {
	for {
		c.writing.Lock()
		n, err := c.io.Write(p[done:])
		c.retain(p[done : done+n])
		moved := c.interruption(err)
		c.writing.Unlock()
		done += n
		if moved == nil {
			return done, err
		}
		<-moved
	}
}

// TryWrite writes as much of p to c as the kernel accepts without blocking, which may be nothing.
// The connection must be a *Conn or a *net.TCPConn.
func TryWrite(c net.Conn, p []byte) (int, error) {
	m, ok := c.(*Conn)
	if !ok {
		return tryWrite(c.(*net.TCPConn), p)
	}
	if !m.writing.TryLock() {
		return 0, nil
	}
	defer m.writing.Unlock()
	n, err := tryWrite(m.tcp, p)
	m.retain(p[:n])
	return n, err
}

func tryWrite(c *net.TCPConn, p []byte) (int, error) {
	n, err := socketValue(c, func(fd int) (int, error) { return unix.Write(fd, p) })
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR) {
		err = nil
	}
	return max(n, 0), err
}

// retain records bytes that the socket has accepted. The caller holds writing.
func (c *Conn) retain(p []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent += uint64(len(p))
	if !c.incoming {
		c.idLen += copy(c.id[c.idLen:], p)
	}
	switch {
	case c.held:
	case !c.n.redundant.Load():
		c.tail, p = nil, nil
	case len(c.tail)+len(p) > c.trimAt:
		queued, err := socketValue(c.tcp, func(fd int) (int, error) { return unix.IoctlGetInt(fd, unix.SIOCOUTQ) })
		if err != nil {
			break
		}
		p = p[max(0, len(p)-queued):]
		old := c.tail[max(0, len(c.tail)-(queued-len(p))):]
		c.trimAt = max(minTail, 2*queued)
		if cap(c.tail) > 64*c.trimAt {
			c.tail = nil // the burst is over
		}
		c.tail = append(c.tail[:0], old...)
	}
	c.tail = append(c.tail, p...)
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.n.mu.Lock()
	c.mu.Lock()
	if c.route != nil {
		delete(c.route.conns, c)
	} else if c.n.accepted[c.id] == c {
		delete(c.n.accepted, c.id)
	}
	tcp, retired := c.tcp, c.retired
	c.closed, c.retired = true, nil
	c.mu.Unlock()
	c.n.mu.Unlock()
	for _, old := range retired {
		discard(old)
	}
	return tcp.Close()
}

// LocalAddr implements net.Conn. The result does not change in a move.
func (c *Conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements net.Conn. The result does not change in a move.
func (c *Conn) RemoteAddr() net.Addr { return c.remote }

// SetDeadline implements net.Conn.
func (c *Conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadlines.read = t
	if c.paused != nil {
		return nil
	}
	return c.tcp.SetReadDeadline(t)
}

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadlines.write = t
	if c.paused != nil || c.resending {
		return nil
	}
	return c.tcp.SetWriteDeadline(t)
}
