package web

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
)

// handshakeTimeout limits the TLS handshake, and the header of a request.
const handshakeTimeout = 10 * time.Second

// listener limits the connections on which no user has authenticated, and redirects plain HTTP.
type listener struct {
	net.Listener
	gate *connlimit.Gate
}

func newListener(ln net.Listener, log *connlimit.Log) *listener {
	return &listener{ln, connlimit.NewGate(connlimit.Handshakes, log)}
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	accepted, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &conn{Conn: accepted, gate: l.gate}
	l.gate.Add(c)
	return c, nil
}

type connKey struct{}

// withConn implements http.Server.ConnContext.
func withConn(ctx context.Context, c net.Conn) context.Context {
	if t, ok := c.(*tls.Conn); ok {
		return context.WithValue(ctx, connKey{}, t.NetConn())
	}
	return ctx
}

// authenticated lifts the limits of the connection on which a request has arrived.
func (l *listener) authenticated(ctx context.Context) {
	if c, ok := ctx.Value(connKey{}).(net.Conn); ok {
		l.gate.Authenticated(c)
	}
}

type conn struct {
	net.Conn
	gate    *connlimit.Gate
	started bool // the first bytes were read
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.gate.Remove(c)
	return c.Conn.Close()
}

// Read implements net.Conn. If the connection starts with a plain HTTP request, which is what a
// browser sends for "HOST:7426", Read responds with a redirect and ends the connection.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.started || n == 0 {
		return n, err
	}
	c.started = true
	if b[0] < 'A' || b[0] > 'Z' { // a TLS record starts with a control character
		return n, err
	}
	r, err := http.ReadRequest(bufio.NewReader(io.MultiReader(bytes.NewReader(b[:n]), io.LimitReader(c.Conn, 32<<10))))
	if err != nil {
		return 0, err
	}
	to := url.URL{Scheme: "https", Host: r.Host, Path: r.URL.Path, RawPath: r.URL.RawPath, RawQuery: r.URL.RawQuery}
	if to.Host == "" {
		to.Host = c.LocalAddr().String()
	}
	redirect := http.Response{StatusCode: http.StatusSeeOther, ProtoMajor: 1, ProtoMinor: 1, Close: true,
		Header: http.Header{"Location": {to.String()}}}
	if err := redirect.Write(c.Conn); err != nil {
		return 0, err
	}
	return 0, io.EOF
}
