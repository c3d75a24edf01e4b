package connlimit

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"

	"go.uber.org/zap"
)

// Handshakes limits the connections of a TLS port that have not authenticated yet.
var Handshakes = Limits{Total: 1024, PerSource: 256}

// knownHandshakes applies instead to sources that have authenticated before. It is higher because a
// node opens one connection for each of its replicas at the same time.
var knownHandshakes = Limits{Total: 2048, PerSource: 2048}

// Gate limits the connections of a listener that have not authenticated yet. It counts sources that
// have authenticated before separately, so no flood from other addresses can displace them. A Gate
// does not wrap connections, and is safe for concurrent use.
type Gate struct {
	limits Limits
	log    *Log

	mu             sync.Mutex
	sources        Known
	unknown, known Set[net.Conn]
}

// NewGate returns a gate that reports evictions and failed handshakes to log.
func NewGate(l Limits, log *Log) *Gate { return &Gate{limits: l, log: log} }

// Add counts a new connection until Remove or Authenticated is called for it. If there are too
// many connections, Add closes an older one.
func (g *Gate) Add(c net.Conn) {
	from := SourceOf(c.RemoteAddr())
	g.mu.Lock()
	pool, limits := &g.unknown, g.limits
	if g.sources.Has(from) {
		pool, limits = &g.known, knownHandshakes
	}
	evicted, ok := pool.Admit(c, from, limits)
	g.mu.Unlock()
	if ok {
		g.log.Warn("too many unauthenticated connections: closed the oldest",
			zap.Stringer("remote", evicted.RemoteAddr()), zap.Stringer("local", evicted.LocalAddr()))
		_ = evicted.Close()
	}
}

// Remove stops counting a connection. It does nothing if the connection is not counted.
func (g *Gate) Remove(c net.Conn) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.unknown.Remove(c)
	g.known.Remove(c)
}

// Authenticated stops counting a connection and remembers its source.
func (g *Gate) Authenticated(c net.Conn) {
	g.Remove(c)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sources.Add(SourceOf(c.RemoteAddr()))
}

// Failed stops counting a connection whose handshake failed, and logs the error. It does not log a
// connection that was merely closed, because nodes check each other's ports that way.
func (g *Gate) Failed(c net.Conn, err error) {
	g.Remove(c)
	if HungUp(err) || errors.Is(err, net.ErrClosed) {
		return
	}
	g.log.Info("TLS handshake failed", zap.Stringer("remote", c.RemoteAddr()), zap.Stringer("local", c.LocalAddr()),
		Text("error", err.Error()))
}

// HungUp reports whether err means that the client has closed or reset the connection, as a probe does.
func HungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
}

// Len returns the number of connections that are counted.
func (g *Gate) Len() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.unknown.Len() + g.known.Len()
}
