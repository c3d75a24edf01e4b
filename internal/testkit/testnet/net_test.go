package testnet

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// ways runs a test with namespaces of root and with those of an ordinary user.
func ways(t *testing.T, f func(t *testing.T, opts ...Option)) {
	if os.Getuid() == 0 {
		t.Run("root", func(t *testing.T) { t.Parallel(); f(t) })
	}
	t.Run("user", func(t *testing.T) { t.Parallel(); f(t, UserNamespace) })
}

// ping opens one TCP connection. ICMP would need an external tool.
func ping(from *Node, to string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	c, err := from.Dial(ctx, "tcp4", to)
	if err == nil {
		c.Close()
	}
	return err
}

// echo serves TCP echo in the node and returns its address.
func echo(t *testing.T, nd *Node, addr string) string {
	t.Helper()
	l, err := nd.Listen("tcp4", addr)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			// A fault may keep a connection open after its client has closed it.
			context.AfterFunc(t.Context(), func() { c.Close() })
			wg.Go(func() {
				_, _ = io.Copy(c, c)
				c.Close()
			})
		}
	})
	t.Cleanup(func() { l.Close(); wg.Wait() })
	return l.Addr().String()
}

func TestNodesTalkAndFaultsAct(t *testing.T) {
	t.Parallel()
	ways(t, func(t *testing.T, opts ...Option) {
		n := New(t, opts...)
		br := n.Bridge("10.99.0.1/24")
		a, b := n.Node("a"), n.Node("b")
		pa, pb := br.Attach(a, "10.99.0.11/24"), br.Attach(b, "10.99.0.12/24")
		onB := echo(t, b, "10.99.0.12:0")
		onHub := echo(t, n.Hub(), "10.99.0.1:0")

		check := func(what string, from *Node, to string, want bool) {
			t.Helper()
			if want { // a link needs a moment; one answer proves the path
				testwait.Until(t, what+": "+to+" is reached", time.Minute, func() bool { return ping(from, to) == nil })
			} else if ping(from, to) == nil {
				t.Errorf("%s: %s is reached", what, to)
			}
		}
		check("no fault", a, onB, true)
		check("no fault", a, onHub, true)

		f := n.Drop(pb, pa)
		check("answers dropped", a, onB, false)
		check("other pair untouched", a, onHub, true)
		testwait.Until(t, "the drop of b to a counts a frame", time.Minute, func() bool { return f.Dropped() > 0 })
		f.Heal()
		check("healed", a, onB, true)

		f = n.Drop(br.Hub(), pa)
		check("hub's answers dropped", a, onHub, false)
		check("hub's answers dropped, b untouched", a, onB, true)
		f.Heal()
		f = n.Drop(pa, br.Hub())
		check("requests to hub dropped", a, onHub, false)
		f.Heal()
		f = n.Drop(pa, nil)
		check("a is mute", a, onB, false)
		f.Heal()
		f = n.Drop(nil, pa)
		check("a is deaf", a, onHub, false)
		f.Heal()

		pa.Down()
		check("link down", a, onB, false)
		pa.Up()
		check("link up", a, onB, true)
		pb.DelAddr()
		check("address gone", a, onB, false)
		pb.AddAddr()
		check("address back", a, onB, true)

		f = n.Cut(pa, pb)
		check("cut", a, onB, false)
		check("cut, hub untouched", a, onHub, true)
		pa.Down()
		pb.DelAddr()
		pb.Reject(Traffic{})
		n.Heal()
		check("everything healed", a, onB, true)
		f.Heal() // a second repair must do nothing
		n.Heal()
	})
}

func TestLossIsPartial(t *testing.T) {
	t.Parallel()
	n := New(t)
	br := n.Bridge("10.99.0.1/24")
	a := n.Node("a")
	pa := br.Attach(a, "10.99.0.11/24")
	l, err := n.Hub().Listen("tcp4", "10.99.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	// Connect before injecting the loss. A client whose final handshake ACK is lost has a
	// connection that Accept never returns.
	c, err := a.Dial(ctx, "tcp4", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	s, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	deadline, _ := ctx.Deadline()
	if err := errors.Join(s.SetDeadline(deadline), c.SetDeadline(deadline)); err != nil {
		t.Fatal(err)
	}
	f := n.Drop(pa, br.Hub(), Traffic{Percent: 20})
	// Send one byte at a time, so that each is its own frame. TCP retransmits lost frames, and the
	// counter must show that some were lost.
	for i := 0; f.Dropped() == 0; i++ {
		if _, err := c.Write([]byte{byte(i)}); err != nil {
			t.Fatalf("after %d bytes, none of them dropped: %v", i, err)
		}
		got := make([]byte, 1)
		if _, err := io.ReadFull(s, got); err != nil || got[0] != byte(i) {
			t.Fatalf("byte %d arrived as %d: %v", byte(i), got[0], err)
		}
	}
}

func TestChildRunsInNode(t *testing.T) {
	t.Parallel()
	ways(t, func(t *testing.T, opts ...Option) {
		n := New(t, opts...)
		br := n.Bridge("10.99.7.1/24")
		a := n.Node("a")
		br.Attach(a, "10.99.7.11/24")
		p := a.Start(testproc.Spec{Name: "addr", Args: []string{"ip", "-4", "-o", "addr", "show", "dev", "eth0"}})
		if err := p.Wait(20 * time.Second); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(p.Output(), "10.99.7.11/24") {
			t.Errorf("address of the node is not in %q", p.Output())
		}
		if _, err := a.Run("ip", "link", "show", "dev", "nonesuch"); err == nil {
			t.Error("a failing command gave no error")
		}
		tap := br.Tap()
		out, err := n.Hub().Run("ip", "-o", "link", "show", "master", "br0")
		if err != nil || !strings.Contains(out, tap.Dev+":") {
			t.Errorf("tap %s is not on the bridge: %v %q", tap.Dev, err, out)
		}
	})
}

// The namespace must be gone when its test is over.
func TestNamespaceEndsWithItsTest(t *testing.T) {
	t.Parallel()
	var pids []int
	t.Run("inner", func(t *testing.T) {
		n := New(t)
		pids = append(pids, n.Hub().PID(), n.Node("a").PID())
	})
	for _, pid := range pids {
		if err := unix.Kill(pid, 0); err != unix.ESRCH {
			t.Errorf("holder %d: %v, want no such process", pid, err)
		}
	}
}

func TestDialReportsRefusal(t *testing.T) {
	t.Parallel()
	n := New(t)
	_, err := n.Hub().Dial(context.Background(), "tcp4", "127.0.0.1:1")
	if err == nil || !strings.Contains(err.Error(), "refused") {
		t.Errorf("dial of a closed port: %v, want connection refused", err)
	}
}

func TestProxyDelaysStallsAndResets(t *testing.T) {
	t.Parallel()
	n := New(t)
	br := n.Bridge("10.99.0.1/24")
	a, b := n.Node("a"), n.Node("b")
	br.Attach(a, "10.99.0.11/24")
	br.Attach(b, "10.99.0.12/24")
	server := echo(t, b, "10.99.0.12:0")
	ln, err := n.Hub().Listen("tcp4", "10.99.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := StartProxy(t, ln, func(ctx context.Context) (net.Conn, error) { return n.Hub().Dial(ctx, "tcp4", server) })
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	c, err := a.Dial(ctx, "tcp4", p.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	round := func(wait time.Duration) (time.Duration, error) {
		begin := time.Now()
		if _, err := c.Write([]byte("ping")); err != nil {
			return 0, err
		}
		if err := c.SetReadDeadline(time.Now().Add(wait)); err != nil {
			return 0, err
		}
		_, err := io.ReadFull(c, make([]byte, 4))
		return time.Since(begin), err
	}
	if _, err := round(20 * time.Second); err != nil {
		t.Fatal(err)
	}
	const delay = 100 * time.Millisecond
	p.SetDelay(delay)
	took, err := round(20 * time.Second)
	if err != nil || took < 2*delay {
		t.Errorf("round trip with delay %v each way took %v, %v", delay, took, err)
	}
	p.SetDelay(0)
	p.SetStall(true)
	if _, err := round(200 * time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("stalled: %v, want a timeout", err)
	}
	p.SetStall(false)
	if err := c.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 4)); err != nil {
		t.Errorf("the stalled bytes are lost: %v", err)
	}
	p.Reset()
	if _, err := round(20 * time.Second); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after reset: %v, want a broken connection", err)
	}
}

func TestPortsHaveOwnNames(t *testing.T) {
	t.Parallel()
	n := New(t)
	b0, b1 := n.Bridge("10.99.0.1/24"), n.Bridge("10.99.1.1/24")
	a := n.Node("a")
	seen := map[string]bool{}
	for i, p := range []*Port{b0.Attach(a, "10.99.0.11/24"), b1.Attach(a, "10.99.1.11/24")} {
		if p.If != "eth"+strconv.Itoa(i) || seen[p.Dev] || seen[p.MAC] {
			t.Errorf("port %d: %+v", i, p)
		}
		seen[p.Dev], seen[p.MAC] = true, true
	}
	out, err := a.Run("ip", "-4", "-br", "addr")
	if err != nil || !strings.Contains(out, "10.99.0.11") || !strings.Contains(out, "10.99.1.11") {
		t.Errorf("addresses: %v %q", err, out)
	}
}
