package multihome

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
)

// listener accepts connections on one port of all cluster addresses of this node. It handles probes
// and moves itself.
type listener struct {
	n      *Network
	addr   string // as configured, with the actual port
	first  net.Listener
	events *connlimit.Log
	gate   *connlimit.Gate // limits the probe connections and those that have sent nothing yet
	out    chan accepted
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	others map[string]net.Listener // by address; guarded by Network.mu
}

type accepted struct {
	conn net.Conn
	err  error
}

// Listen opens the port addr, even if the machine does not have that address yet. If this node has two
// addresses and addr is not a wildcard, the port is also open on those addresses.
func (n *Network) Listen(addr string) (net.Listener, error) {
	if n == nil {
		return freebind.Listen(context.Background(), addr)
	}
	own := n.hosts().Own
	first, err := listen(addr)
	if err != nil {
		return nil, err
	}
	l := &listener{n: n, addr: first.Addr().String(), first: first, events: connlimit.NewLog(n.cfg.Log),
		out: make(chan accepted), others: map[string]net.Listener{}}
	l.gate = connlimit.NewGate(connlimit.Handshakes, l.events)
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.wg.Go(func() { l.accept(first) })
	n.mu.Lock()
	defer n.mu.Unlock()
	n.listeners[l] = true
	l.setHosts(own)
	return l, nil
}

// listen opens a port. The machine need not have the address yet.
func listen(addr string) (net.Listener, error) {
	lc := net.ListenConfig{Control: freebind.Control}
	lc.SetMultipathTCP(false) // a move needs the send queue of a single TCP connection
	return lc.Listen(context.Background(), "tcp", addr)
}

// setHosts opens and closes the ports on this node's other addresses. The caller holds Network.mu.
func (l *listener) setHosts(own []string) {
	var want []string
	if !l.first.Addr().(*net.TCPAddr).IP.IsUnspecified() {
		want = OnHosts(l.addr, own)[1:]
	}
	for addr, ln := range l.others {
		if !slices.Contains(want, addr) {
			_ = ln.Close()
			delete(l.others, addr)
		}
	}
	for _, addr := range want {
		if l.others[addr] != nil {
			continue
		}
		ln, err := listen(addr)
		if err != nil {
			l.events.Warn("cannot listen on another cluster address; retrying", zap.Error(err))
			continue
		}
		l.others[addr] = ln
		l.wg.Go(func() { l.accept(ln) })
	}
}

func (l *listener) accept(ln net.Listener) {
	for l.ctx.Err() == nil {
		c, err := ln.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			select {
			case l.out <- accepted{err: err}:
			case <-l.ctx.Done():
			}
		case l.n.redundant.Load():
			if l.n.isPeer(c.RemoteAddr()) {
				l.gate.Authenticated(c) // a node moves the connections of all its replicas at the same time
			}
			l.gate.Add(c)
			l.wg.Go(func() { l.classify(c.(*net.TCPConn)) })
		default:
			l.deliver(c.(*net.TCPConn))
		}
	}
}

// classify waits for the first byte of a socket, which distinguishes probes and moves from TLS.
func (l *listener) classify(tcp *net.TCPConn) {
	stop := context.AfterFunc(l.ctx, func() { _ = tcp.Close() })
	identified := func() {
		stop()
		l.gate.Remove(tcp)
	}
	defer identified()
	_ = tcp.SetDeadline(time.Now().Add(moveTimeout))
	switch mark, ok := peek(tcp); {
	case !ok:
		_ = tcp.Close()
	case mark == probeMark:
		l.n.echoProbes(tcp)
		_ = tcp.Close()
	case mark == moveMark:
		l.n.acceptMove(tcp, identified)
	default:
		identified()
		_ = tcp.SetDeadline(time.Time{})
		l.deliver(tcp)
	}
}

// peek waits for a byte, and returns it without consuming it.
func peek(tcp *net.TCPConn) (mark byte, ok bool) {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return 0, false
	}
	var b [1]byte
	n := 0
	err = raw.Read(func(fd uintptr) bool {
		var err error
		n, _, err = unix.Recvfrom(int(fd), b[:], unix.MSG_PEEK)
		return !errors.Is(err, unix.EAGAIN)
	})
	return b[0], err == nil && n == 1
}

func (l *listener) deliver(tcp *net.TCPConn) {
	c := newConn(l.n, tcp)
	c.incoming = true
	select {
	case l.out <- accepted{conn: c}:
	case <-l.ctx.Done():
		_ = tcp.Close()
	}
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case a := <-l.out:
		return a.conn, a.err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.first.Addr() }

// Close implements net.Listener.
func (l *listener) Close() error {
	l.cancel()
	l.n.mu.Lock()
	delete(l.n.listeners, l)
	l.setHosts(nil)
	l.n.mu.Unlock()
	err := l.first.Close()
	l.wg.Wait()
	l.events.Close()
	return err
}
