package isns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// These limit the resources that clients can use, because clients are not authenticated.
const (
	maxRequest = 64 << 10         // bytes
	patience   = 10 * time.Second // for the rest of a started request, and for the response
	idle       = 15 * time.Minute // between two requests
	maxConns   = 1024
	maxOfOne   = 128 // connections of one host
)

// Server serves iSNS requests over TCP.
type Server struct {
	// Answer returns the response to a request. from is the client's address and to is the
	// server's. A nil response closes the connection.
	Answer func(ctx context.Context, m *wire.Message, from, to netip.Addr) *wire.Message
	// Undecodable, if set, is called for each request that is refused because it cannot be decoded.
	Undecodable func(from netip.Addr, err *wire.FormatError)

	mu    sync.Mutex
	crowd connlimit.Set[net.Conn]
	wg    sync.WaitGroup
}

// Serve accepts connections until ctx ends, and returns when all connections are closed.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer s.wg.Wait()
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = ln.Close() })
	defer stop()
	for {
		c, err := ln.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = c.Close()
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		case err != nil: // too many open files, or the client has already gone
			select {
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
			}
			continue
		}
		from := address(c.RemoteAddr())
		s.add(c, connlimit.Source(from))
		s.wg.Go(func() {
			defer s.remove(c)
			end := context.AfterFunc(ctx, func() { _ = c.Close() })
			defer end()
			s.serveConn(ctx, c, from)
		})
	}
}

func address(a net.Addr) netip.Addr {
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return netip.Addr{}
	}
	return ap.Addr().Unmap().WithZone("")
}

// add counts a connection. If a limit is exceeded, it closes the oldest connection of the source
// that has the most.
func (s *Server) add(c net.Conn, from netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if evicted, ok := s.crowd.Admit(c, from, connlimit.Limits{Total: maxConns, PerSource: maxOfOne}); ok {
		_ = evicted.Close()
	}
}

func (s *Server) remove(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.crowd.Remove(c)
	_ = c.Close()
}

// deadlineReader shortens the read deadline once the first byte of a message has arrived.
type deadlineReader struct {
	net.Conn
	began bool
}

func (h *deadlineReader) Read(b []byte) (int, error) {
	n, err := h.Conn.Read(b)
	if n > 0 && !h.began {
		h.began = true
		e := h.SetReadDeadline(time.Now().Add(patience))
		if err == nil {
			err = e
		}
	}
	return n, err
}

// serveConn handles the requests of a connection in order. A client may send several requests
// before it reads a response.
func (s *Server) serveConn(ctx context.Context, c net.Conn, from netip.Addr) {
	for {
		if c.SetReadDeadline(time.Now().Add(idle)) != nil {
			return
		}
		m, err := wire.Read(&deadlineReader{Conn: c}, maxRequest)
		var answer *wire.Message
		var bad *wire.FormatError
		switch {
		case errors.As(err, &bad) && !bad.Message.Response:
			answer = &wire.Message{Function: bad.Message.Function, Response: true, Server: true,
				Transaction: bad.Message.Transaction, Status: bad.Status}
			if s.Undecodable != nil {
				s.Undecodable(from, bad)
			}
		case err != nil:
			return
		case m.Response:
			continue // ignore an unsolicited response
		default:
			answer = s.Answer(ctx, m, from, address(c.LocalAddr()))
		}
		if answer == nil || c.SetWriteDeadline(time.Now().Add(patience)) != nil {
			return
		}
		if _, err := c.Write(answer.Append(nil)); err != nil {
			return
		}
	}
}
