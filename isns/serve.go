package isns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/crowd"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// What callers may cost. None of them has proved who it is.
const (
	maxRequest = 64 << 10         // bytes
	patience   = 10 * time.Second // for the rest of a request that has begun, and for taking the answer
	idle       = 15 * time.Minute // between two requests
	maxConns   = 1024
	maxOfOne   = 128 // connections of one host
)

// Server answers requests that come over TCP.
type Server struct {
	// Answer gives the answer to a request that came from one address to another; nil ends the
	// connection.
	Answer func(ctx context.Context, m *wire.Message, from, to netip.Addr) *wire.Message
	// Undecodable, if set, is called for each request that is refused because it cannot be decoded.
	Undecodable func(from netip.Addr, err *wire.FormatError)

	mu    sync.Mutex
	crowd crowd.Crowd[net.Conn]
	wg    sync.WaitGroup
}

// Serve takes connections until ctx ends, and returns when all are gone.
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
		case err != nil: // there are too many files open, or the caller is gone already
			select {
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
			}
			continue
		}
		from := address(c.RemoteAddr())
		s.add(c, crowd.Source(from))
		s.wg.Go(func() {
			defer s.remove(c)
			end := context.AfterFunc(ctx, func() { _ = c.Close() })
			defer end()
			s.talk(ctx, c, from)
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

// add counts a connection. If there are too many, the oldest of who has the most ends.
func (s *Server) add(c net.Conn, from netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if evicted, ok := s.crowd.Admit(c, from, crowd.Limits{Total: maxConns, PerSource: maxOfOne}); ok {
		_ = evicted.Close()
	}
}

func (s *Server) remove(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.crowd.Remove(c)
	_ = c.Close()
}

// hurry gives the rest of a message less time than its first byte.
type hurry struct {
	net.Conn
	began bool
}

func (h *hurry) Read(b []byte) (int, error) {
	n, err := h.Conn.Read(b)
	if n > 0 && !h.began {
		h.began = true
		if e := h.SetReadDeadline(time.Now().Add(patience)); err == nil {
			err = e
		}
	}
	return n, err
}

// talk answers the requests of a connection in their order. A client may send more than one before
// it reads.
func (s *Server) talk(ctx context.Context, c net.Conn, from netip.Addr) {
	for {
		if c.SetReadDeadline(time.Now().Add(idle)) != nil {
			return
		}
		m, err := wire.Read(&hurry{Conn: c}, maxRequest)
		var answer *wire.Message
		var bad *wire.FormatError
		switch {
		case errors.As(err, &bad) && !bad.Message.Response:
			answer = &wire.Message{Function: bad.Message.Function, Response: true, Server: true, Transaction: bad.Message.Transaction, Status: bad.Status}
			if s.Undecodable != nil {
				s.Undecodable(from, bad)
			}
		case err != nil:
			return
		case m.Response:
			continue // to nothing that was asked here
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
