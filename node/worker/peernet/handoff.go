package peernet

import (
	"net"
	"sync"
)

// Handoff is a listener for connections that another server has accepted and authenticated.
type Handoff struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

// NewHandoff returns an open listener.
func NewHandoff() *Handoff { return &Handoff{conns: make(chan net.Conn), closed: make(chan struct{})} }

// handedConn reports its Close. It also hides the TLS state, because net/http closes a connection
// whose ALPN protocol it does not know.
type handedConn struct {
	net.Conn
	closed func()
}

func (c *handedConn) Close() error {
	defer c.closed()
	return c.Conn.Close()
}

// Serve passes c to Accept, and returns when c is closed. It returns at once if the listener is
// closed.
func (h *Handoff) Serve(c net.Conn) {
	done := make(chan struct{})
	select {
	case h.conns <- &handedConn{c, sync.OnceFunc(func() { close(done) })}:
		<-done
	case <-h.closed:
	}
}

// Accept implements net.Listener.
func (h *Handoff) Accept() (net.Conn, error) {
	select {
	case c := <-h.conns:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (h *Handoff) Close() error {
	h.once.Do(func() { close(h.closed) })
	return nil
}

// Addr implements net.Listener.
func (*Handoff) Addr() net.Addr { return textAddr("handoff") }
