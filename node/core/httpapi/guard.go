package httpapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
)

// These limits apply to unauthenticated clients.
const (
	RequestTimeout   = 10 * time.Second // for the whole request to arrive
	MaxAnonymousBody = 64 << 10
	responseTimeout  = 70 * time.Second // for the response; API requests time out sooner
)

// Guard counts and limits the connections of a port that have not presented a valid certificate. It
// supports HTTP/1.1 over TLS, with one request at a time per connection.
type Guard struct {
	Log *connlimit.Log // Log summarizes the events that unauthenticated clients cause.

	requestTimeout time.Duration
	hasValidCert   func(*tls.ConnectionState) bool
	refuse         func(http.ResponseWriter, error)

	arriving  *connlimit.Gate // arriving counts the connections that have not sent a request.
	anonymous *connlimit.Gate // asking counts the requests without a certificate.
	mu        sync.Mutex      // mu guards trackedConn.done.
}

// requests limits the concurrent requests without a certificate.
var requests = connlimit.Limits{Total: 128, PerSource: 32}

// Text returns a log field with text that an unauthenticated client chose.
func Text(key, text string) zap.Field { return connlimit.Text(key, text) }

// New returns a Guard. The function knows reports whether a peer has presented a valid certificate,
// and refuse responds to a request that is too large.
func New(log *zap.Logger, knows func(*tls.ConnectionState) bool, refuse func(http.ResponseWriter, error)) *Guard {
	l := connlimit.NewLog(log)
	return &Guard{Log: l, requestTimeout: RequestTimeout, hasValidCert: knows, refuse: refuse,
		arriving: connlimit.NewGate(connlimit.Handshakes, l), anonymous: connlimit.NewGate(requests, l)}
}

// trackedConn is a connection that the Guard tracks.
type trackedConn struct {
	net.Conn
	guard   *Guard
	done    bool        // done is set once the connection has authenticated or was closed.
	timeout *time.Timer // end closes the connection.
}

// Close implements net.Conn.
func (g *trackedConn) Close() error {
	g.guard.release(g)
	return g.Conn.Close()
}

// release stops counting a connection and cancels its timeout.
func (d *Guard) release(g *trackedConn) {
	d.mu.Lock()
	g.done = true
	g.timeout.Stop()
	d.mu.Unlock()
	d.arriving.Remove(g)
	d.anonymous.Remove(g)
}

// authenticated lifts the limits of a connection and remembers its source.
func (d *Guard) authenticated(g *trackedConn) {
	d.release(g)
	d.arriving.Authenticated(g)
}

// Listen wraps ln so that its connections are counted.
func (d *Guard) Listen(ln net.Listener) net.Listener { return listener{ln, d} }

type listener struct {
	net.Listener
	d *Guard
}

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	g := &trackedConn{Conn: c, guard: l.d}
	l.d.mu.Lock() // The timer must not fire before g.end is set.
	g.timeout = time.AfterFunc(l.d.requestTimeout, func() { _ = g.Close() })
	l.d.mu.Unlock()
	l.d.arriving.Add(g)
	return g, nil
}

type key struct{}

// Context implements http.Server.ConnContext. It lets Handler find the connection of a request.
func (*Guard) Context(ctx context.Context, c net.Conn) context.Context {
	if t, ok := c.(*tls.Conn); ok {
		if g, ok := t.NetConn().(*trackedConn); ok {
			return context.WithValue(ctx, key{}, g)
		}
	}
	return ctx
}

// Handler passes requests on to h. An unauthenticated request is read completely first, must meet
// the size and time limits, and is the only request on its connection.
func (d *Guard) Handler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		g, ok := r.Context().Value(key{}).(*trackedConn)
		if !ok || d.known(g) {
			h.ServeHTTP(w, r)
			return
		}
		if d.hasValidCert(r.TLS) {
			d.authenticated(g)
			h.ServeHTTP(w, r)
			return
		}

		d.anonymous.Add(g)
		d.arriving.Remove(g)
		w.Header().Set("Connection", "close")
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, MaxAnonymousBody))
		if err != nil {
			d.Log.Warn("unauthenticated request refused", zap.String("peer", r.RemoteAddr),
				Text("path", r.URL.Path), zap.Error(err))
			d.refuse(w, fmt.Errorf("read the request: %w (the limit without a client certificate is %d KiB)",
				err, MaxAnonymousBody>>10))
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		d.requestArrived(g)
		h.ServeHTTP(w, r)
	})
}

func (d *Guard) known(g *trackedConn) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return g.done
}

// requestArrived extends the timeout of an unauthenticated connection whose request has arrived, to
// allow for the response.
func (d *Guard) requestArrived(g *trackedConn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !g.done {
		g.timeout.Reset(responseTimeout)
	}
}

// MarkAuthenticated lifts the limits of the connection of the request to which ctx belongs,
// because its client has authenticated.
func (d *Guard) MarkAuthenticated(ctx context.Context) {
	if g, ok := ctx.Value(key{}).(*trackedConn); ok {
		d.authenticated(g)
	}
}
