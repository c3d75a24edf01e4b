package testnet

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// The limits for an exchange that must fail, and for one that must succeed.
const short, long = 300 * time.Millisecond, time.Minute

// pair is a client and a server on one segment.
type pair struct {
	*Net
	client, server *Port
}

func newPair(t *testing.T) pair {
	n := New(t)
	br := n.Bridge("10.99.0.254/24")
	return pair{n, br.Attach(n.Node("client"), "10.99.0.1/24"), br.Attach(n.Node("server"), "10.99.0.2/24")}
}

func (p pair) dial(addr string) net.Conn {
	p.t.Helper()
	c, err := p.client.Node().Dial(p.t.Context(), "tcp4", addr)
	if err != nil {
		p.t.Fatal(err)
	}
	return c
}

// exchange sends size bytes over a new connection, and waits for their echo.
func (p pair) exchange(addr string, size int, limit time.Duration) error {
	p.t.Helper()
	c := p.dial(addr)
	defer c.Close()
	return roundTrip(c, make([]byte, size), limit)
}

func roundTrip(c net.Conn, data []byte, limit time.Duration) error {
	c.SetDeadline(time.Now().Add(limit))
	if _, err := c.Write(data); err != nil {
		return err
	}
	_, err := io.ReadFull(c, make([]byte, len(data)))
	return err
}

func TestFaultsSelectTraffic(t *testing.T) {
	testproc.NeedRoot(t, "to create a tap device")
	t.Parallel()
	p := newPair(t)
	first, second := echo(t, p.server.Node(), "10.99.0.2:7001"), echo(t, p.server.Node(), "10.99.0.2:7002")

	large := Traffic{DestinationPort: 7001, LargerThan: 1400}
	for name, inject := range map[string]func() *Fault{
		"sent":     func() *Fault { return p.Drop(p.server, nil, large.Reversed()) },
		"received": func() *Fault { return p.Drop(nil, p.server, large) },
		"pair":     func() *Fault { return p.Drop(p.client, p.server, Traffic{DestinationPort: 7003}, large) },
		"cut":      func() *Fault { return p.Cut(p.server, nil, large.Reversed()) },
	} {
		f := inject()
		if err := p.exchange(first, 100, long); err != nil {
			t.Errorf("%s: small packets: %v", name, err)
		}
		if err := p.exchange(second, 4096, long); err != nil {
			t.Errorf("%s: another port: %v", name, err)
		}
		if p.exchange(first, 4096, short) == nil {
			t.Errorf("%s: large packets passed", name)
		}
		f.Heal()
	}

	defer p.server.Delay(Traffic{DestinationPort: 7001}, short).Heal()
	began := time.Now()
	if err := p.exchange(first, 4096, long); err != nil || time.Since(began) < 2*short {
		t.Errorf("two delayed round trips took %v: %v", time.Since(began), err)
	}
}

// TestCutActsInBothDirections sends in one direction at a time, over a connection that is already open.
func TestCutActsInBothDirections(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	l, err := p.server.Node().Listen("tcp4", "10.99.0.2:7001")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client := p.dial("10.99.0.2:7001")
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	p.Cut(p.client, p.server, Traffic{DestinationPort: 7001})
	for from, to := range map[net.Conn]net.Conn{client: server, server: client} {
		if _, err := from.Write([]byte{1}); err != nil {
			t.Fatal(err)
		}
		to.SetReadDeadline(time.Now().Add(short))
		if _, err := to.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read at %v: %v, want a timeout", to.LocalAddr(), err)
		}
	}
}

func TestReject(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	addr, other := echo(t, p.server.Node(), "10.99.0.2:7001"), echo(t, p.server.Node(), "10.99.0.2:7002")
	open := p.dial(addr)
	defer open.Close()
	for _, onlyNew := range []bool{true, false} {
		f := p.server.Reject(Traffic{DestinationPort: 7001, NewConnections: onlyNew})
		if _, err := p.client.Node().Dial(t.Context(), "tcp4", addr); err == nil || !strings.Contains(err.Error(), "refused") {
			t.Errorf("a new connection: %v, want connection refused", err)
		}
		if err := roundTrip(open, []byte{1}, long); (err == nil) != onlyNew {
			t.Errorf("an open connection with NewConnections %v: %v", onlyNew, err)
		}
		if err := p.exchange(other, 1, long); err != nil {
			t.Errorf("another port: %v", err)
		}
		f.Heal()
	}
}

func TestDropFromCommand(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	c := p.dial(echo(t, p.server.Node(), "10.99.0.2:3260"))
	defer c.Close()
	command := func(opcode byte) []byte { return []byte{0: 0x01, 32: opcode, 47: 0} }
	f := p.DropFromCommand(p.client, nil, 0x9e)
	if err := roundTrip(c, command(0x12), long); err != nil {
		t.Fatalf("another command: %v", err)
	}
	if roundTrip(c, command(0x9e), short) == nil {
		t.Error("the command passed")
	}
	if ping(p.client.Node(), "10.99.0.2:3260") == nil {
		t.Error("a connection after the command passed")
	}
	f.Heal()
	if err := roundTrip(c, command(0x9e), long); err != nil {
		t.Errorf("after the fault: %v", err)
	}
}
