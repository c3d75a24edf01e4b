package sim

import (
	"context"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// memnet is an in-memory stream network whose links can be cut in each direction. As with TCP, data
// sent over a link that is down arrives when the link is up again, and only a timeout reveals the
// outage. It blocks only on primitives that testing/synctest supports.
type memnet struct {
	mu    sync.Mutex
	ports map[string]*port // by address
	cut   map[[2]string]bool
	ends  map[*end]struct{}
}

func newMemnet() *memnet {
	return &memnet{ports: map[string]*port{}, cut: map[[2]string]bool{}, ends: map[*end]struct{}{}}
}

// port is a node's raftlog.Port.
type port struct {
	n    *memnet
	addr string
	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup
	h    raftlog.Handler // guarded by n.mu
	end  func() (raftlog.Position, bool)
}

// Tell makes every stream report the local log position to the other end, as raftlog.Mux does.
func (p *port) Tell(end func() (raftlog.Position, bool)) {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	p.end = end
}

// peer returns this node as the other end sees it.
func (p *port) peer() (out raftlog.Peer) {
	p.n.mu.Lock()
	end := p.end
	p.n.mu.Unlock()
	out.Node, _, _ = strings.Cut(p.addr, ":")
	if end != nil {
		out.Log, out.Logged = end()
	}
	return out
}

func (n *memnet) port(addr string) *port {
	p := &port{n: n, addr: addr}
	p.ctx, p.stop = context.WithCancel(context.Background())
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ports[addr] = p
	return p
}

// Handle implements raftlog.Port; there is one protocol here.
func (p *port) Handle(_ string, h raftlog.Handler) {
	p.n.mu.Lock()
	defer p.n.mu.Unlock()
	p.h = h
}

func (p *port) close() {
	p.stop()
	p.wg.Wait()
}

// link cuts or restores both directions between two addresses.
func (n *memnet) link(a, b string, up bool) { n.oneWay(a, b, up); n.oneWay(b, a, up) }

func (n *memnet) oneWay(from, to string, up bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[[2]string{from, to}] = !up
	if up {
		for e := range n.ends {
			e.wake.Broadcast()
		}
	}
}

func (n *memnet) isUp(from, to string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.cut[[2]string{from, to}]
}

// Dial implements raftlog.Port.
func (p *port) Dial(ctx context.Context, addr, _, _ string) (raftlog.Peer, net.Conn, error) {
	none := raftlog.Peer{}
	for try := 0; !p.n.isUp(p.addr, addr) || !p.n.isUp(addr, p.addr); try++ {
		t := time.NewTimer(200 * time.Millisecond) // SYN retransmission
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return none, nil, ctx.Err()
		}
	}
	time.Sleep(time.Millisecond)
	p.n.mu.Lock()
	to := p.n.ports[addr]
	var h raftlog.Handler
	if to != nil {
		h = to.h
	}
	p.n.mu.Unlock()
	if h == nil || to.ctx.Err() != nil {
		return none, nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	from := p.peer()
	a, b := p.n.pipe(p.addr, addr)
	to.wg.Go(func() {
		defer b.Close()
		h(to.ctx, from, b)
	})
	return to.peer(), a, nil
}

// end is one end of a connection. q holds the data that the other end wrote.
type end struct {
	n        *memnet
	at, peer string
	other    *end
	wake     *sync.Cond // on mu

	mu       sync.Mutex
	q        []chunk
	eof      bool // the other end is closed
	closed   bool
	deadline time.Time
}

type chunk struct {
	at time.Time
	b  []byte
}

func (n *memnet) pipe(from, to string) (a, b *end) {
	a, b = &end{n: n, at: from, peer: to}, &end{n: n, at: to, peer: from}
	a.other, b.other = b, a
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, e := range []*end{a, b} {
		e.wake = sync.NewCond(&e.mu)
		n.ends[e] = struct{}{}
	}
	return a, b
}

func (e *end) Read(p []byte) (int, error) {
	for {
		up := e.n.isUp(e.peer, e.at)
		e.mu.Lock()
		now := time.Now()
		wait := time.Duration(-1)
		switch {
		case e.closed:
			e.mu.Unlock()
			return 0, net.ErrClosed
		case !e.deadline.IsZero() && !now.Before(e.deadline):
			e.mu.Unlock()
			return 0, os.ErrDeadlineExceeded
		case up && len(e.q) > 0 && !now.Before(e.q[0].at):
			n := copy(p, e.q[0].b)
			if e.q[0].b = e.q[0].b[n:]; len(e.q[0].b) == 0 {
				e.q = e.q[1:]
			}
			e.mu.Unlock()
			return n, nil
		case up && len(e.q) == 0 && e.eof:
			e.mu.Unlock()
			return 0, io.EOF
		case up && len(e.q) > 0:
			wait = e.q[0].at.Sub(now)
		}
		if !e.deadline.IsZero() && (wait < 0 || e.deadline.Sub(now) < wait) {
			wait = e.deadline.Sub(now)
		}
		var t *time.Timer
		if wait >= 0 {
			t = time.AfterFunc(wait, e.rouse)
		} else if !up {
			t = time.AfterFunc(50*time.Millisecond, e.rouse) // the link may have come up before we wait
		}
		e.wake.Wait()
		e.mu.Unlock()
		if t != nil {
			t.Stop()
		}
	}
}

func (e *end) rouse() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.wake.Broadcast()
}

func (e *end) Write(p []byte) (int, error) {
	e.mu.Lock()
	closed := e.closed || e.eof
	e.mu.Unlock()
	if closed {
		return 0, syscall.EPIPE
	}
	o := e.other
	o.mu.Lock()
	defer o.mu.Unlock()
	o.q = append(o.q, chunk{time.Now().Add(300 * time.Microsecond), append([]byte(nil), p...)})
	o.wake.Broadcast()
	return len(p), nil
}

func (e *end) Close() error {
	e.mu.Lock()
	was := e.closed
	e.closed = true
	e.wake.Broadcast()
	e.mu.Unlock()
	if was {
		return nil
	}
	e.n.mu.Lock()
	delete(e.n.ends, e)
	e.n.mu.Unlock()
	e.other.mu.Lock()
	defer e.other.mu.Unlock()
	e.other.eof = true
	e.other.wake.Broadcast()
	return nil
}

func (e *end) SetReadDeadline(t time.Time) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.deadline = t
	e.wake.Broadcast()
	return nil
}

func (e *end) SetDeadline(t time.Time) error  { return e.SetReadDeadline(t) }
func (*end) SetWriteDeadline(time.Time) error { return nil } // a write never waits
func (e *end) LocalAddr() net.Addr            { return memAddr(e.at) }
func (e *end) RemoteAddr() net.Addr           { return memAddr(e.peer) }

type memAddr string

func (memAddr) Network() string  { return "mem" }
func (a memAddr) String() string { return string(a) }

// bubbleClock is the clock of testing/synctest.
type bubbleClock struct{ began time.Time }

func (c bubbleClock) Now() env.Boot { return env.Boot(time.Since(c.began)) }

func (c bubbleClock) Wall() time.Time { return time.Now() }

func (c bubbleClock) Sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
