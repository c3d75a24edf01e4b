package multihome

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

const patience = 30 * time.Second

// tlsMark is the first byte of a TLS connection. A random byte could be taken for a probe or a move.
const tlsMark = 0x16

// pair is a client and a server with two loopback addresses. The server echoes every connection.
type pair struct {
	t              *testing.T
	client, server *Network
	hosts          []string
	addr           string      // the server's first address
	second         atomic.Bool // both nodes have their second address
}

func newPair(t *testing.T, second bool) *pair { return newPairAt(t, second, 0) }

// newPairAt is like newPair, but the server's port has that many addresses before its cluster addresses.
func newPairAt(t *testing.T, second bool, private int) *pair {
	t.Helper()
	block := fmt.Sprintf("127.%d.%d.", 200+mathrand.IntN(50), mathrand.IntN(250))
	p := &pair{t: t, hosts: []string{block + "1", block + "2", block + "3"}[:2+private]}
	p.second.Store(second)
	cfg := Config{Heartbeat: 100 * time.Millisecond, Log: zap.NewNop(), Hosts: func() Hosts {
		if !p.second.Load() {
			return Hosts{}
		}
		return Hosts{Own: p.hosts[private:], Peers: map[string][]string{"server": p.hosts[private:]}}
	}}
	p.client, p.server = New(cfg), New(cfg)
	t.Cleanup(p.client.Close)
	t.Cleanup(p.server.Close)
	ln, err := p.server.Listen(p.hosts[0] + ":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	p.addr = ln.Addr().String()
	go echo(ln)
	return p
}

func echo(ln net.Listener) {
	for {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(c, c)
			_ = c.Close()
		}()
	}
}

// fault is a socket filter, which drops packets before TCP receives them. It applies to the server's
// sockets, to the client's, or to both.
type fault struct {
	filter         []unix.SockFilter
	server, client bool
}

var (
	pass = unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: 1 << 30}
	drop = unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}

	healthy = fault{[]unix.SockFilter{pass}, true, true}
	dead    = fault{[]unix.SockFilter{drop}, true, true}
)

// dropAbove returns a filter that drops a packet if the value that load reads exceeds limit.
func dropAbove(load unix.SockFilter, limit uint32) []unix.SockFilter {
	return []unix.SockFilter{load, {Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: limit, Jf: 1}, drop, pass}
}

func smallPackets() fault {
	return fault{dropAbove(unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_LEN}, 1000), true, true}
}

func lossy() fault {
	const random = 0xfffff000 + 56 // SKF_AD_OFF + SKF_AD_RANDOM
	return fault{dropAbove(unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: random}, 1<<31), true, true}
}

// apply sets the fault on the open sockets of a link. Sockets that the server accepts later inherit it.
func (p *pair) apply(link int, f fault) {
	p.t.Helper()
	testproc.NeedRoot(p.t, "to filter TCP sockets")
	at := netip.AddrPortFrom(netip.MustParseAddr(p.hosts[link]), netip.MustParseAddrPort(p.addr).Port())
	is := func(sa unix.Sockaddr, _ error) bool {
		a, ok := sa.(*unix.SockaddrInet4)
		return ok && netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)) == at
	}
	for range 2 { // a socket may be accepted during the first pass
		fds, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			p.t.Fatal(err)
		}
		for _, e := range fds {
			fd, _ := strconv.Atoi(e.Name())
			if f.server && is(unix.Getsockname(fd)) || f.client && is(unix.Getpeername(fd)) {
				program := &unix.SockFprog{Len: uint16(len(f.filter)), Filter: &f.filter[0]}
				if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, program); errors.Is(err, unix.EPERM) {
					p.t.Fatal(err) // other errors come from sockets that have been closed meanwhile
				}
			}
		}
	}
}

func (p *pair) wait(what string, ok func() bool) {
	p.t.Helper()
	testwait.Until(p.t, what, patience, func() (bool, string) {
		return ok(), fmt.Sprintf("links: %+v", p.client.Links("server", p.addr))
	})
}

func (p *pair) dial() net.Conn {
	p.t.Helper()
	c, err := p.client.Dial(p.t.Context(), "server", p.addr)
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { _ = c.Close() })
	return c
}

// stream is a connection that sends random bytes in writes of random sizes, and checks their echo.
type stream struct {
	p      *pair
	conn   net.Conn
	echoed atomic.Int64
}

func (p *pair) stream() *stream {
	s := &stream{p: p, conn: p.dial()}
	var seed [32]byte
	for first := []byte{0}; first[0] != tlsMark; {
		_, _ = rand.Read(seed[:])
		_, _ = mathrand.NewChaCha8(seed).Read(first)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		source, buf := mathrand.NewChaCha8(seed), make([]byte, 1<<19)
		for p.t.Context().Err() == nil {
			b := buf[:64+mathrand.IntN(1<<mathrand.IntN(19))]
			_, _ = source.Read(b)
			n, err := TryWrite(s.conn, b)
			if err == nil {
				_, err = s.conn.Write(b[n:])
			}
			if err != nil {
				return
			}
			time.Sleep(time.Millisecond)
		}
	})
	wg.Go(func() {
		source, got, want := mathrand.NewChaCha8(seed), make([]byte, 1<<16), make([]byte, 1<<16)
		for {
			n, err := s.conn.Read(got)
			if p.t.Context().Err() != nil {
				return
			}
			_, _ = source.Read(want[:n])
			if err != nil || !bytes.Equal(got[:n], want[:n]) {
				p.t.Errorf("the stream failed or differs after %d bytes: %v", s.echoed.Load(), err)
				return
			}
			s.echoed.Add(int64(n))
		}
	})
	p.t.Cleanup(func() {
		_ = s.conn.Close()
		wg.Wait()
	})
	s.flows()
	return s
}

func (s *stream) flows() {
	s.p.t.Helper()
	before := s.echoed.Load()
	s.p.wait("the stream flows", func() bool { return s.echoed.Load() > before+1<<20 })
}

func (s *stream) uses(link int) {
	s.p.t.Helper()
	s.p.wait(fmt.Sprint("the stream uses link ", link), func() bool {
		return Socket(s.conn).RemoteAddr().(*net.TCPAddr).IP.String() == s.p.hosts[link]
	})
	s.flows()
}

func (p *pair) reports(faulty ...bool) {
	p.t.Helper()
	p.wait(fmt.Sprint("the faulty links are ", faulty), func() bool {
		return slices.EqualFunc(p.client.Links("server", p.addr), faulty, func(l Link, f bool) bool { return l.Faulty == f })
	})
}

func TestAConnectionSurvivesEachFault(t *testing.T) {
	for name, f := range map[string]fault{"dead": dead, "one way": {dead.filter, true, false},
		"small packets": smallPackets(), "lossy": lossy()} {
		t.Run(name, func(t *testing.T) {
			p := newPair(t, true)
			s := p.stream()
			p.apply(0, f)
			s.uses(1)
			p.reports(true, false)
			p.apply(0, healthy)
			s.uses(0)
			p.reports(false, false)
		})
	}
}

// The server's bytes are lost, and its acknowledgments too.
func TestAConnectionSurvivesTheLossOfResponses(t *testing.T) {
	p := newPair(t, true)
	s := p.stream()
	p.wait("the first link is probed", func() bool {
		p.client.mu.Lock()
		defer p.client.mu.Unlock()
		return !s.conn.(*Conn).route.links[0].working.IsZero()
	})
	p.apply(0, fault{dead.filter, false, true})
	s.uses(1)
}

// Replication may have a network of its own.
func TestAPrivateNetworkFallsBackToBothClusterNetworks(t *testing.T) {
	p := newPairAt(t, true, 1)
	s := p.stream()
	for link := range 2 {
		p.apply(link, dead)
		s.uses(link + 1)
	}
}

func TestMovesLoseNoByte(t *testing.T) {
	p := newPair(t, true)
	streams := []*stream{p.stream(), p.stream()}
	p.client.Close() // the test moves the connections itself
	addrs := OnHosts(p.addr, p.hosts)
	for i := range 200 {
		if err := streams[i%2].conn.(*Conn).moveTo(t.Context(), addrs[i/2%2]); err != nil {
			time.Sleep(10 * time.Millisecond) // the server has not finished the previous move
		}
	}
	for _, s := range streams {
		s.flows()
	}
}

func TestTheIdleLinkIsReported(t *testing.T) {
	p := newPair(t, true)
	p.reports(false, false)
	p.apply(1, dead)
	p.reports(false, true)
	p.wait("the link counts as dead", func() bool { return p.client.Links("server", p.addr)[1].Dead > 200*time.Millisecond })
	p.apply(1, healthy)
	p.reports(false, false)
	if l := p.client.Links("server", p.addr)[1]; l.Dead != 0 {
		t.Errorf("a link that works is %+v", l)
	}
}

func TestADeadPeerHasNoFaultyLink(t *testing.T) {
	p := newPair(t, true)
	p.apply(0, dead)
	p.apply(1, dead)
	for range 50 {
		if links := p.client.Links("server", p.addr); links[0] != (Link{Address: p.addr}) || links[1].Faulty {
			t.Fatalf("links: %+v", links)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func TestDialWhileTheFirstLinkIsDead(t *testing.T) {
	p := newPair(t, true)
	p.apply(0, dead)
	p.stream().uses(1)
	c, err := Connect(t.Context(), OnHosts(p.addr, p.hosts)...)
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
}

// A connection whose hello has not arrived cannot move. It is closed, so that its user dials again.
func TestAConnectionWithALostHelloIsClosed(t *testing.T) {
	p := newPair(t, true)
	p.apply(0, smallPackets())
	c := p.dial()
	_ = c.SetDeadline(time.Now().Add(patience))
	if _, err := c.Write(make([]byte, 1500)); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Read(make([]byte, 1)); err != nil && !errors.Is(err, net.ErrClosed) {
		t.Fatal(err)
	}
	p.stream().uses(1)
}

func TestTheSecondAddressComesAndGoes(t *testing.T) {
	p := newPair(t, false)
	s := p.stream()
	p.second.Store(true)
	p.wait("both nodes use the second address", func() bool { return p.client.redundant.Load() && p.server.redundant.Load() })
	s.flows()
	p.apply(0, dead)
	s.uses(1)
	p.apply(0, healthy)
	s.uses(0)
	p.second.Store(false)
	p.wait("the second address is closed", func() bool {
		c, err := net.Dial("tcp", OnHosts(p.addr, p.hosts)[1])
		if err == nil {
			_ = c.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
	s.flows()
}

// Failure detection needs the refusal of a node whose process has died, even if a link is dead.
func TestARefusalDoesNotWaitForADeadLink(t *testing.T) {
	p := newPair(t, false)
	p.apply(0, dead)
	began := time.Now()
	if _, err := Connect(t.Context(), OnHosts(p.addr, p.hosts)...); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("after %v: %v", time.Since(began), err)
	}
}

func TestADeadlineOutlastsAMove(t *testing.T) {
	p := newPair(t, true)
	c, id := p.dial(), append([]byte{tlsMark}, rand.Text()+rand.Text()...)
	if _, err := c.Write(id); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, id); err != nil {
		t.Fatal(err)
	}
	end := time.Now().Add(time.Second)
	_ = c.SetReadDeadline(end)
	p.apply(0, dead)
	if _, err := c.Read(id); !errors.Is(err, os.ErrDeadlineExceeded) || time.Now().Before(end) {
		t.Errorf("%v before the deadline: %v", time.Until(end), err)
	}
}

func TestInvalidProbesAndMovesAreRejected(t *testing.T) {
	p := newPair(t, true)
	s := p.stream()
	for _, request := range [][]byte{{probeMark, 0xff, 0xff}, {probeMark, 0, 0},
		append([]byte{moveMark}, make([]byte, moveRequest-1)...)} {
		c, err := net.Dial("tcp", p.addr)
		if err != nil {
			t.Fatal(err)
		}
		_ = c.SetDeadline(time.Now().Add(patience))
		_, _ = c.Write(request)
		if n, err := c.Read(make([]byte, 1)); n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("request %x: %d bytes, %v", request, n, err)
		}
		_ = c.Close()
	}
	s.flows()
}

func TestConnectionsToAFormerAddressAreClosed(t *testing.T) {
	t.Parallel()
	p := newPair(t, false)
	var moved, shared atomic.Bool
	var calls atomic.Int64
	p.client = New(Config{Log: zap.NewNop(), Hosts: func() Hosts { return Hosts{} }, First: func() map[string]string {
		defer calls.Add(1)
		if shared.Load() {
			return map[string]string{"server": p.hosts[1] + ":1", "other": p.hosts[1] + ":1"}
		}
		if moved.Load() {
			return map[string]string{"server": p.hosts[1] + ":1"}
		}
		return map[string]string{"server": p.hosts[0] + ":1"}
	}})
	t.Cleanup(p.client.Close)
	works := func(c net.Conn) bool {
		_, err := c.Write(make([]byte, 100))
		return err == nil
	}
	twoRefreshes := func() {
		target := calls.Load() + 2
		p.wait("two refreshes", func() bool { return calls.Load() >= target })
	}
	before := p.dial()
	if twoRefreshes(); !works(before) {
		t.Fatal("a connection was closed although no address has changed")
	}
	moved.Store(true)
	if twoRefreshes(); !works(before) {
		t.Fatal("a connection was closed although the new address does not work")
	}
	shared.Store(true)
	twoRefreshes()
	ln, err := net.Listen("tcp", OnHosts(p.addr, p.hosts)[1])
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if twoRefreshes(); !works(before) {
		t.Fatal("a connection was closed although the new address belongs to another node")
	}
	shared.Store(false)
	p.wait("the connection is closed", func() bool { return !works(before) })

	after := p.dial() // the caller may have a reason to use the former address
	if twoRefreshes(); !works(after) {
		t.Error("a connection that was dialed after the change was closed")
	}
}
