package httpapi

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/pki"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// port is a guarded server. /echo responds with the request body, /slow responds when slow is
// closed, and /welcome marks the client as authenticated.
type port struct {
	*Guard
	connect func() (net.Conn, error)
	files   *pki.Files
	slow    chan struct{}
}

// pipes is a listener without sockets, for a synctest bubble.
type pipes struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l pipes) Addr() net.Addr { return &net.TCPAddr{} }
func (l pipes) Close() error   { close(l.closed); return nil }

func (l pipes) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l pipes) connect() (net.Conn, error) {
	a, b := net.Pipe()
	l.conns <- b
	return a, nil
}

func serve(t *testing.T, patience time.Duration) *port {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return serveOn(t, patience, ln, func() (net.Conn, error) {
		return (&net.Dialer{}).DialContext(t.Context(), "tcp", ln.Addr().String())
	})
}

func serveOn(t *testing.T, patience time.Duration, ln net.Listener, connect func() (net.Conn, error)) *port {
	ca, err := pki.NewCA("11111111-1111-4111-8111-111111111111", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	cert, key, err := ca.Issue(pki.Node, "n1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	caPEM, _, err := ca.Encode()
	if err != nil {
		t.Fatal(err)
	}
	p := &port{connect: connect, slow: make(chan struct{})}
	if p.files, err = pki.NewFiles(cert, key, caPEM); err != nil {
		t.Fatal(err)
	}
	p.Guard = New(zap.NewNop(), func(cs *tls.ConnectionState) bool {
		_, err := p.files.Verify(cs.PeerCertificates, time.Now(), pki.Want{})
		return err == nil
	}, func(w http.ResponseWriter, err error) { http.Error(w, err.Error(), http.StatusBadRequest) })
	p.requestTimeout = patience

	mux := http.NewServeMux()
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) })
	mux.HandleFunc("/slow", func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-p.slow:
		case <-r.Context().Done():
		}
	})
	mux.HandleFunc("/welcome", func(_ http.ResponseWriter, r *http.Request) {
		p.MarkAuthenticated(r.Context())
		select {
		case <-p.slow:
		case <-r.Context().Done():
		}
	})
	srv := &http.Server{Handler: p.Handler(mux), ConnContext: p.Context, TLSConfig: p.files.ServerTLS("http/1.1")}
	srv.TLSConfig.SessionTicketsDisabled = true // a pipe has no buffer for a ticket that the client does not read
	// After it refuses a large request, net/http keeps the connection's goroutine for half a
	// second.
	var open sync.WaitGroup
	srv.ConnState = func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			open.Add(1)
		case http.StateClosed:
			open.Done()
		}
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := srv.ServeTLS(p.Listen(ln), "", ""); !errors.Is(err, http.ErrServerClosed) {
			t.Error(err)
		}
	}()
	t.Cleanup(func() {
		if err := srv.Close(); err != nil {
			t.Error(err)
		}
		<-done
		open.Wait()
		p.Log.Close()
	})
	return p
}

// dial connects with or without a certificate and sends text.
func (p *port) dial(t *testing.T, known bool, text string) *tls.Conn {
	cfg := &tls.Config{InsecureSkipVerify: true} //nolint:gosec // who the server is is not the question
	if known {
		cfg.Certificates = []tls.Certificate{p.files.Cert}
	}
	raw, err := p.connect()
	if err != nil {
		t.Fatal(err)
	}
	c := tls.Client(raw, cfg)
	t.Cleanup(func() { _ = c.Close() })
	if _, err := io.WriteString(c, text); err != nil { // does the handshake, even without text
		t.Fatal(err)
	}
	return c
}

// answer returns the status code of the response on c, "closed" if c was closed, or "" after a
// timeout.
func answer(t *testing.T, c net.Conn, patience time.Duration) string {
	if err := c.SetReadDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	var ne net.Error
	switch {
	case errors.As(err, &ne) && ne.Timeout():
		return ""
	case err != nil:
		return "closed"
	}
	defer r.Body.Close()
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		t.Error(err)
	}
	return r.Status[:3]
}

const (
	half = "POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nhalf"
	full = "POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nfull"
	slow = "GET /slow HTTP/1.1\r\nHost: x\r\n\r\n"
	long = 30 * time.Second // far more than anything here takes
)

func TestIncompleteRequestsTimeOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ln := pipes{make(chan net.Conn), make(chan struct{})}
		p := serveOn(t, 300*time.Millisecond, ln, ln.connect)
		member := p.dial(t, true, half)
		stream := p.dial(t, true, slow)
		for _, text := range []string{"", "POST /ec", half} {
			if a := answer(t, p.dial(t, false, text), long); a != "closed" {
				t.Errorf("%q: %q", text, a)
			}
		}
		patient := p.dial(t, false, slow) // its request is complete, so it may wait
		raw, err := p.connect()
		if err != nil {
			t.Fatal(err)
		}
		defer raw.Close()
		if a := answer(t, raw, long); a != "closed" { // not even a handshake
			t.Errorf("%q", a)
		}

		// A client with a certificate has no time limit and keeps its connection.
		if _, err := io.WriteString(member, strings.Repeat("x", 96)); err != nil {
			t.Error(err)
		}
		if a := answer(t, member, long); a != "200" {
			t.Errorf("a member's slow request: %q", a)
		}
		if _, err := io.WriteString(member, full); err != nil {
			t.Error(err)
		}
		if a := answer(t, member, long); a != "200" {
			t.Errorf("a member's second request: %q", a)
		}
		close(p.slow)
		for who, c := range map[string]net.Conn{"member": stream, "stranger": patient} {
			if a := answer(t, c, long); a != "200" {
				t.Errorf("a %s that waits: %q", who, a)
			}
		}
	})
}

func TestUnauthenticatedRequestLimits(t *testing.T) {
	t.Parallel()
	p := serve(t, long)
	c := p.dial(t, false, full)
	if a, b := answer(t, c, long), answer(t, c, long); a != "200" || b != "closed" {
		t.Errorf("%q, then %q", a, b)
	}
	big := func(known bool) string {
		text := fmt.Sprintf("POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", MaxAnonymousBody+1,
			strings.Repeat("x", MaxAnonymousBody+1))
		return answer(t, p.dial(t, known, text), long)
	}
	if a, b := big(false), big(true); a != "400" || b != "200" {
		t.Errorf("%d bytes: a stranger gets %q, a member %q", MaxAnonymousBody+1, a, b)
	}
}

// A flood of connections displaces neither members nor clients that have presented a valid token.
func TestFloodDisplacesOnlyUnauthenticatedClients(t *testing.T) {
	t.Parallel()
	p := serve(t, long)
	keep := []net.Conn{p.dial(t, true, slow), p.dial(t, false, "GET /welcome HTTP/1.1\r\nHost: x\r\n\r\n")}
	testwait.Until(t, "the second client is welcomed", time.Minute, func() bool {
		return p.arriving.Len()+p.anonymous.Len() == 0
	})
	first := p.dial(t, false, half)
	testwait.Until(t, "the first client is counted as the oldest", time.Minute, func() bool {
		return p.anonymous.Len() > 0
	})
	for range requests.PerSource + 10 {
		p.dial(t, false, half)
	}
	if a := answer(t, first, long); a != "closed" {
		t.Errorf("the oldest: %q", a)
	}
	if a := answer(t, p.dial(t, false, full), long); a != "200" {
		t.Errorf("the next stranger: %q", a)
	}
	if n := p.anonymous.Len(); n > requests.PerSource {
		t.Errorf("%d are counted, %d may be", n, requests.PerSource)
	}
	close(p.slow)
	for i, c := range keep {
		if a := answer(t, c, long); a != "200" {
			t.Errorf("%d: %q", i, a)
		}
	}
}
