package connlimit

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// fakeConn is a connection that only records whether it was closed.
type fakeConn struct {
	net.Conn
	remote net.Addr
	closed bool
}

func (c *fakeConn) RemoteAddr() net.Addr { return c.remote }
func (c *fakeConn) LocalAddr() net.Addr  { return &net.TCPAddr{} }
func (c *fakeConn) Close() error         { c.closed = true; return nil }

func connect(g *Gate, ip string) *fakeConn {
	c := &fakeConn{remote: &net.TCPAddr{IP: net.ParseIP(ip), Port: 1}}
	g.Add(c)
	return c
}

func newGate(t *testing.T, l Limits) (*Gate, *observer.ObservedLogs) {
	core, logs := observer.New(zap.InfoLevel)
	log := NewLog(zap.New(core))
	t.Cleanup(log.Close)
	return NewGate(l, log), logs
}

func TestFloodDisplacesItsOwnConnections(t *testing.T) {
	t.Parallel()
	g, logs := newGate(t, Limits{Total: 10, PerSource: 8})
	innocent := connect(g, "192.0.2.1")
	var flood []*fakeConn
	for i := range 100 { // All of these addresses are in one /64.
		flood = append(flood, connect(g, fmt.Sprintf("2001:db8::%x", i)))
	}
	if g.Len() != 9 || !flood[91].closed || flood[92].closed {
		t.Errorf("%d connections are counted, want the first one and the newest 8 of the flood", g.Len())
	}
	connect(g, "192.0.2.2")
	connect(g, "192.0.2.3")
	if g.Len() != 10 || !flood[92].closed || innocent.closed {
		t.Errorf("at the total limit: %d counted, closed the innocent connection: %v", g.Len(), innocent.closed)
	}
	if logs.Len() != 1 {
		t.Errorf("logged %d lines, want 1", logs.Len())
	}
}

func TestNewSourceGetsIntoAFullGate(t *testing.T) {
	t.Parallel()
	g, _ := newGate(t, Limits{Total: 2, PerSource: 2})
	a, b, c := connect(g, "192.0.2.1"), connect(g, "192.0.2.2"), connect(g, "192.0.2.3")
	if !a.closed || b.closed || c.closed {
		t.Errorf("closed: %v %v %v, want only the first", a.closed, b.closed, c.closed)
	}
}

func TestFloodFromManyAddressesSparesKnownSources(t *testing.T) {
	t.Parallel()
	g, _ := newGate(t, Limits{Total: 10, PerSource: 8})
	member := []*fakeConn{connect(g, "192.0.2.1")}
	g.Authenticated(member[0])
	for range 1000 {
		member = append(member, connect(g, "192.0.2.1"))
	}
	for i := range 200 {
		connect(g, fmt.Sprintf("198.51.100.%d", i))
	}
	for i, c := range member {
		if c.closed {
			t.Fatalf("connection %d of the member was closed", i)
		}
	}
	for range knownHandshakes.Total {
		connect(g, "192.0.2.1")
	}
	if want := knownHandshakes.Total + 10; g.Len() != want || member[0].closed {
		t.Errorf("%d counted, want %d; closed the authenticated connection: %v", g.Len(), want, member[0].closed)
	}
}

func TestKnownIsBounded(t *testing.T) {
	t.Parallel()
	var k Known
	a := netip.MustParseAddr("10.0.0.0")
	for range 2 * maxKnown {
		a = a.Next()
		k.Add(a)
	}
	if len(k.sources) != maxKnown || !k.Has(a) {
		t.Errorf("%d sources; has the newest: %v", len(k.sources), k.Has(a))
	}
}

func TestPortChecksAreNotLogged(t *testing.T) {
	t.Parallel()
	g, logs := newGate(t, Handshakes)
	g.Failed(connect(g, "192.0.2.1"), io.EOF)
	if logs.Len() != 0 {
		t.Errorf("logged %v", logs.All())
	}
	g.Failed(connect(g, "192.0.2.1"), errors.New("bad record"))
	if logs.Len() != 1 || g.Len() != 0 {
		t.Errorf("%d lines, %d connections, want 1 and 0", logs.Len(), g.Len())
	}
}

func TestLogSummarizes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.InfoLevel)
		l := NewLog(zap.New(core))
		for range 1000 {
			l.WarnReason("refused", "a", Text("name", "\u009b"+strings.Repeat("é", 1000)))
		}
		l.WarnReason("refused", "b")
		time.Sleep(3 * summaryInterval)
		l.WarnReason("refused", "a")
		l.WarnReason("refused", "a")
		l.Close()
		var got []string
		for _, e := range logs.All() {
			fields := e.ContextMap()
			got = append(got, fmt.Sprint(e.Message, " ", fields["reason"], " ", fields["times"]))
			if s, _ := fields["name"].(string); len(s) > maxText+len("…") || strings.ContainsAny(s, "\u009b\uFFFD") {
				t.Errorf("logged %q", s)
			}
		}
		want := "refused a <nil>|refused b <nil>|refused (repeated) a 999|refused a <nil>|refused (repeated) a 1"
		if s := strings.Join(got, "|"); s != want {
			t.Errorf("logged %s, want %s", s, want)
		}
	})
}
