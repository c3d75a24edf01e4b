package peernet

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
)

// Port is a port on which the workers of other nodes use several protocols, selected by ALPN. Close
// it after its listeners.
type Port struct {
	ln     net.Listener
	conf   *tls.Config
	log    *zap.Logger
	events *connlimit.Log
	gate   *connlimit.Gate
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu    sync.Mutex
	hears map[string]*protocol
}

// greeting is the TLS handshake timeout. It allows for a busy machine.
const greeting = 5 * time.Second

// Share starts accepting connections on ln. The configuration conf must offer every protocol, as
// the result of ServerTLS does.
func Share(ln net.Listener, conf *tls.Config, log *zap.Logger) *Port {
	p := &Port{ln: ln, conf: conf, log: log, hears: map[string]*protocol{}}
	p.events = connlimit.NewLog(log)
	p.gate = connlimit.NewGate(connlimit.Handshakes, p.events)
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.wg.Go(p.accept)
	return p
}

// Close closes the port.
func (p *Port) Close() error {
	p.cancel()
	err := p.ln.Close()
	p.wg.Wait()
	p.events.Close()
	return err
}

// Listener returns a listener for one protocol. Its connections are *tls.Conn values that have
// completed the handshake.
func (p *Port) Listener(alpn string) net.Listener {
	l := &protocol{Port: p, conns: make(chan net.Conn), done: make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hears[alpn] = l
	return l
}

func (p *Port) accept() {
	for {
		raw, err := p.ln.Accept()
		if err != nil {
			if p.ctx.Err() != nil {
				return
			}
			p.log.Warn("rejected a connection from another node's worker", zap.Error(err))
			select {
			case <-time.After(100 * time.Millisecond):
				continue
			case <-p.ctx.Done():
				return
			}
		}
		p.gate.Add(raw)
		p.wg.Go(func() { p.handshake(raw) })
	}
}

// handshake performs the handshake and passes the connection to the listener of its protocol.
func (p *Port) handshake(raw net.Conn) {
	ctx, cancel := context.WithTimeout(p.ctx, greeting)
	defer cancel()
	c := tls.Server(raw, p.conf)
	if err := c.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		if p.ctx.Err() == nil {
			p.gate.Failed(raw, err)
		}
		return
	}
	p.gate.Authenticated(raw)
	p.mu.Lock()
	l := p.hears[c.ConnectionState().NegotiatedProtocol]
	p.mu.Unlock()
	if l != nil {
		select {
		case l.conns <- c:
			return
		case <-l.done:
		case <-p.ctx.Done():
		}
	}
	_ = raw.Close() // the peer will retry
}

type protocol struct {
	*Port
	conns chan net.Conn
	once  sync.Once
	done  chan struct{}
}

// Accept implements net.Listener.
func (l *protocol) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
	case <-l.ctx.Done():
	}
	return nil, net.ErrClosed
}

// Close implements net.Listener. The port stays open.
func (l *protocol) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

// Addr implements net.Listener.
func (l *protocol) Addr() net.Addr { return l.ln.Addr() }
