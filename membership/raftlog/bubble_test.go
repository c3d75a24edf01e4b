package raftlog

import (
	"context"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// startInBubble is start for a test inside a synctest bubble. Its nodes are connected by pipes and use
// the bubble's fake time, so a stall of the machine cannot cause an election.
//
// Such a test must not be parallel: the process-wide metrics of TestRegisterMetrics would see the fake time.
func startInBubble(t *testing.T, n int) *testCluster {
	t.Helper()
	t.Cleanup(func() { time.Sleep(time.Minute) }) // Raft's last goroutines sleep, and time stops with the test
	return form(&testCluster{t: t, ca: newCA(t, uuidA), pipes: &pipes{began: time.Now()}}, n, nil)
}

// pipes is the network and the clock of a cluster in a bubble.
type pipes struct {
	env.Real
	began time.Time
	ports sync.Map // of *pipePort, by address
}

// Now follows the bubble's time, unlike env.Real.
func (p *pipes) Now() env.Boot { return env.Boot(time.Hour + time.Since(p.began)) }

// pipePort is a Port without sockets.
type pipePort struct {
	pipes *pipes
	name  string

	mu      sync.Mutex
	handler Handler
	end     func() (Position, bool)
}

func (p *pipePort) Handle(_ string, h Handler) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handler = h
}

func (p *pipePort) Tell(end func() (Position, bool)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.end = end
}

// peer returns the node as others see it, and its handler, which is nil while the node does not run.
func (p *pipePort) peer() (Peer, Handler) {
	p.mu.Lock()
	h, end := p.handler, p.end
	p.mu.Unlock()
	peer := Peer{Hello: Hello{Node: p.name}, ALPN: ALPNRaft}
	if h != nil {
		peer.Log, peer.Logged = end()
	}
	return peer, h
}

func (p *pipePort) Dial(ctx context.Context, addr, _, _ string) (Peer, net.Conn, error) {
	port, ok := p.pipes.ports.Load(addr)
	if !ok {
		return Peer{}, nil, syscall.EHOSTUNREACH
	}
	to, handle := port.(*pipePort).peer()
	if handle == nil {
		return Peer{}, nil, syscall.ECONNREFUSED
	}
	from, _ := p.peer()
	a, b := net.Pipe()
	go func() {
		defer b.Close()
		handle(context.WithoutCancel(ctx), from, b)
	}()
	return to, a, nil
}
