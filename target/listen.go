package target

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

type listener struct {
	l    net.Listener
	addr netip.AddrPort // as bound, with the real port
	done chan struct{}
}

func (s *Server) wanted(c *Config) (out []netip.AddrPort) {
	for i := range c.Targets {
		for _, p := range c.Targets[i].Portals {
			if !slices.Contains(out, p) {
				out = append(out, p)
			}
		}
	}
	return out
}

// Unopened returns the errors of the optional portals that could not be opened, keyed by the
// configured address.
func (s *Server) Unopened() map[netip.AddrPort]error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.unopened)
}

// listen opens the portals that are not open yet. It also returns the errors of the optional
// portals that it could not open.
func (s *Server) listen(c *Config) (map[netip.AddrPort]*listener, map[netip.AddrPort]error, error) {
	opened, unopened := map[netip.AddrPort]*listener{}, map[netip.AddrPort]error{}
	for _, p := range s.wanted(c) {
		s.mu.Lock()
		have := s.listeners[p] != nil
		s.mu.Unlock()
		if have {
			continue
		}
		l, err := listenAt(p, slices.Contains(c.Floating, p) || slices.Contains(c.Optional, p))
		if err != nil {
			if errors.Is(err, syscall.EADDRINUSE) {
				err = fmt.Errorf("open portal %s: %w%s; stop that process or choose another port", p, ErrPortBusy,
					portHolder(p))
			} else {
				err = fmt.Errorf("open portal %s: %w", p, err)
			}
			if slices.Contains(c.Optional, p) {
				unopened[p] = err
				continue
			}
			for _, o := range opened {
				_ = o.l.Close()
			}
			return nil, nil, err
		}
		opened[p] = &listener{l: l, addr: addrPort(l.Addr()), done: make(chan struct{})}
	}
	return opened, unopened, nil
}

// listenAt opens a portal. If free is set, its address need not be present yet.
func listenAt(p netip.AddrPort, free bool) (net.Listener, error) {
	var lc net.ListenConfig
	if free {
		lc.Control = freebind.Control
	}
	return lc.Listen(context.Background(), "tcp", p.String())
}

// Addr returns the address to which a configured portal is bound, including the actual port if the
// configured port is 0.
func (s *Server) Addr(p netip.AddrPort) (netip.AddrPort, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.listeners[p]
	if l == nil {
		return netip.AddrPort{}, false
	}
	return l.addr, true
}

func (s *Server) accept(l *listener) {
	defer s.wg.Done()
	defer close(l.done)
	backoff := retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}
	for {
		nc, err := l.l.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			// The error may be temporary, such as running out of file descriptors. Retry with
			// backoff.
			s.log.Warn("cannot accept an iSCSI connection", zap.Stringer("portal", l.addr), zap.Error(err))
			select {
			case <-time.After(backoff.Next()):
				continue
			case <-s.stop:
				return
			}
		}
		backoff.Reset()
		s.mu.Lock()
		if slices.Contains(s.refuse, addrPort(nc.LocalAddr()).Addr()) {
			s.mu.Unlock()
			if tc, ok := nc.(*net.TCPConn); ok {
				_ = tc.SetLinger(0) // RST
			}
			_ = nc.Close()
			continue
		}
		c := newConn(s, nc)
		if s.address(c.local.Addr()) != nil {
			c.outliveAddress()
		}
		out, room := s.evictPendingLogin(c.remote.Addr())
		if s.closed || !room {
			s.mu.Unlock()
			_ = nc.Close()
			continue
		}
		s.logins.Add(c, connlimit.Source(c.remote.Addr()))
		s.conns[c] = struct{}{}
		s.wg.Add(1)
		s.mu.Unlock()
		if out != nil {
			out.shut(errTooManyConns)
		}
		go func() {
			defer s.wg.Done()
			c.serve()
		}()
	}
}

func (s *Server) loginDone(c *conn) {
	s.mu.Lock()
	s.logins.Remove(c)
	if c.s != nil && c.s.tgt != nil {
		s.loggedIn.Add(connlimit.Source(c.remote.Addr()))
	}
	s.mu.Unlock()
}

func (s *Server) dropConn(c *conn) {
	s.mu.Lock()
	delete(s.conns, c)
	s.mu.Unlock()
}
