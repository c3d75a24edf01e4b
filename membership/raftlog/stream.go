package raftlog

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// stream implements raft.StreamLayer on top of the mux.
type stream struct {
	mux  Port
	addr net.Addr // advertised
	// whom returns the address to dial and the name of the node expected there, or "" if the name
	// is unknown.
	whom   func(raft.ServerAddress) (addr, node string)
	meet   func(Hello) bool // returns false if the peer's log has become shorter
	in     chan net.Conn
	ctx    context.Context
	cancel context.CancelFunc

	mu struct {
		sync.Mutex
		open   map[*streamConn]struct{}
		closed bool
	}
}

// streamConn signals when Raft has closed it, because the mux handler must wait until then.
type streamConn struct {
	net.Conn
	s    *stream
	once sync.Once
	done chan struct{}
}

func (c *streamConn) Close() error {
	err := c.Conn.Close()
	c.once.Do(func() {
		c.s.mu.Lock()
		delete(c.s.mu.open, c)
		c.s.mu.Unlock()
		close(c.done)
	})
	return err
}

type advertised string

func (advertised) Network() string  { return "tcp" }
func (a advertised) String() string { return string(a) }

func newStream(m Port, addr string, whom func(raft.ServerAddress) (addr, node string), meet func(Hello) bool) *stream {
	s := &stream{mux: m, addr: advertised(addr), whom: whom, meet: meet, in: make(chan net.Conn)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.mu.open = make(map[*streamConn]struct{})
	return s
}

// wrap registers a connection. It returns false if the stream layer is closed.
func (s *stream) wrap(c net.Conn) (*streamConn, bool) {
	sc := &streamConn{Conn: c, s: s, done: make(chan struct{})}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return nil, false
	}
	s.mu.open[sc] = struct{}{}
	return sc, true
}

func (s *stream) handle(ctx context.Context, p Peer, c net.Conn) {
	if !s.meet(p.Hello) {
		return // only leaders and candidates dial, and this peer must be neither
	}
	sc, ok := s.wrap(c)
	if !ok {
		return
	}
	defer func() { _ = sc.Close() }()
	select {
	case s.in <- sc:
	case <-ctx.Done():
		return
	case <-s.ctx.Done():
		return
	}
	select {
	case <-sc.done:
	case <-ctx.Done():
	case <-s.ctx.Done():
	}
}

// Dial implements raft.StreamLayer.
func (s *stream) Dial(a raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := s.ctx, context.CancelFunc(func() {})
	if timeout > 0 {
		ctx, cancel = context.WithTimeout(s.ctx, timeout)
	}
	defer cancel()
	addr, node := s.whom(a)
	p, c, err := s.mux.Dial(ctx, addr, ALPNRaft, node)
	if err != nil {
		return nil, err
	}
	s.meet(p.Hello)
	sc, ok := s.wrap(c)
	if !ok {
		_ = c.Close()
		return nil, net.ErrClosed
	}
	return sc, nil
}

// Accept implements net.Listener.
func (s *stream) Accept() (net.Conn, error) {
	select {
	case c := <-s.in:
		return c, nil
	case <-s.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Addr implements net.Listener. It returns the address that peers dial.
func (s *stream) Addr() net.Addr { return s.addr }

// Close implements net.Listener. It closes all streams and thereby unblocks their readers, because
// Raft's transport leaves the streams open.
func (s *stream) Close() error {
	s.cancel()
	s.mu.Lock()
	s.mu.closed = true
	open := make([]*streamConn, 0, len(s.mu.open))
	for c := range s.mu.open {
		open = append(open, c)
	}
	s.mu.Unlock()
	for _, c := range open {
		_ = c.Close()
	}
	return nil
}
