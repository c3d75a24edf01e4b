package isns

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A client receives ESIs at the interval that it requested, and is deregistered only after several
// of them go unanswered. A client without ESIs that sends nothing is deregistered when it expires.
func TestUnresponsiveClientsAreDeregistered(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", testproc.FreeAddr(t))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	var questions atomic.Int32
	client := &isns.Server{Answer: func(_ context.Context, m *wire.Message, _, _ netip.Addr) *wire.Message {
		if m.Function == wire.ESI {
			questions.Add(1)
		}
		return &wire.Message{Function: m.Function, Response: true, Transaction: m.Transaction, Attrs: m.Attrs}
	}}
	go func() { done <- client.Serve(ctx, ln) }()

	here := netip.MustParseAddr("127.0.0.1")
	db := isns.New(isns.Rules{Period: 600, MinESI: 1})
	for _, c := range []struct {
		name string
		more []wire.Attr
	}{{"iqn.x:asked", []wire.Attr{wire.Num(wire.ESIPort, uint32(ln.Addr().(*net.TCPAddr).Port)),
		wire.Num(wire.ESIInterval, 60)}}, {"iqn.x:quiet", nil}} {
		port := uint32(3260 + len(db.Entities))
		m := &wire.Message{Function: wire.DevAttrReg,
			Attrs: append([]wire.Attr{wire.Str(wire.NodeName, c.name), wire.Ask(wire.Delimiter),
				wire.Str(wire.NodeName, c.name), wire.Addr(wire.PortalIP, here), wire.Num(wire.PortalPort, port)}, c.more...)}
		var a *wire.Message
		if a, db = db.Do(isns.Call{Message: m, From: here, Now: time.Now()}); a.Status != wire.OK {
			t.Fatal(a.Status)
		}
	}

	clock := env.NewManual(env.Boot(time.Hour))
	c := newClients(1, db)
	round := func(step time.Duration) (silent, expired int) {
		clock.Step(step)
		silent = len(c.sendInquiries(t.Context(), clock, db))
		return silent, len(c.expired(clock.Now(), db))
	}
	for range 20 {
		if s, e := round(61 * time.Second); s+e > 0 {
			t.Fatalf("%d are silent and %d expired", s, e)
		}
	}
	if n := questions.Load(); n != 19 {
		t.Errorf("it was asked %d times in 20 minutes, once a minute", n)
	}
	if _, e := round(time.Minute); e != 1 {
		t.Errorf("%d expired after twice the ten minutes, in which one said nothing", e)
	}

	cancel()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	for i, want := range []int{0, 0, 1} {
		if s, _ := round(time.Minute); s != want {
			t.Errorf("silent for the time %d: %d go, want %d", i+1, s, want)
		}
	}
}

// registrant is a client on localhost that sends its requests directly to a database.
type registrant struct {
	*testing.T
	db *isns.DB
}

func (r *registrant) do(f wire.Function, name string, attrs ...wire.Attr) {
	r.Helper()
	m := &wire.Message{Function: f, Attrs: append([]wire.Attr{wire.Str(wire.NodeName, name)}, attrs...)}
	var a *wire.Message
	if a, r.db = r.db.Do(isns.Call{Message: m, From: netip.MustParseAddr("127.0.0.1"),
		Now: time.Now()}); a.Status != wire.OK {
		r.Fatalf("%v of %s: %v", f, name, a.Status)
	}
}

// A client that listens on UDP receives its ESIs and SCNs there. A portal at another of its
// addresses is deregistered only if it has responded before.
func TestClientsByUDP(t *testing.T) {
	t.Parallel()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var mute atomic.Bool
	heard := make(chan *wire.Message, 10)
	done := make(chan struct{})
	go func() {
		defer close(done)
		buf := make([]byte, 1<<16)
		for {
			n, from, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			m, err := wire.Read(bytes.NewReader(buf[:n]), n)
			if err != nil || mute.Load() {
				_, _ = conn.WriteTo(make([]byte, 12), from) // an invalid response fails faster than a timeout
				continue
			}
			heard <- m
			_, _ = conn.WriteTo((&wire.Message{Function: m.Function, Response: true, Transaction: m.Transaction,
				Attrs: m.Attrs}).Append(nil), from)
		}
	}()
	defer func() { _ = conn.Close(); <-done }()

	port := wire.UDP | uint32(conn.LocalAddr().(*net.UDPAddr).Port)
	r := &registrant{t, isns.New(isns.Rules{Period: 600, MinESI: 1})}
	const name = "iqn.x:host"
	r.do(wire.DevAttrReg, name, wire.Ask(wire.Delimiter), wire.Str(wire.NodeName, name),
		wire.Addr(wire.PortalIP, netip.MustParseAddr("127.0.0.1")), wire.Num(wire.PortalPort, 1),
		wire.Num(wire.SCNPort, port),
		wire.Addr(wire.PortalIP, netip.MustParseAddr("192.0.2.7")), wire.Num(wire.PortalPort, 2),
		wire.Num(wire.ESIPort, port), wire.Num(wire.ESIInterval, 60))
	r.do(wire.SCNReg, name, wire.Str(wire.NodeName, name), wire.Ask(wire.Delimiter),
		wire.Num(wire.NodeSCNs, wire.ObjectAdded))

	clock := env.NewManual(env.Boot(time.Hour))
	c := newClients(1, r.db)
	round := func() int {
		clock.Step(61 * time.Second)
		return len(c.sendInquiries(t.Context(), clock, r.db))
	}
	mute.Store(true)
	for range 2 * maxMissedInquiries {
		if n := round(); n != 0 {
			t.Error("a portal goes that may listen at its own address alone")
		}
	}
	mute.Store(false)
	if n := round(); n != 0 || len(heard) != 1 || (<-heard).Function != wire.ESI {
		t.Errorf("%d went; it was asked %d times", n, len(heard))
	}

	old := r.db
	r.do(wire.DevAttrReg, "iqn.x:new", wire.Str(wire.EntityID, "new"), wire.Ask(wire.Delimiter),
		wire.Str(wire.EntityID, "new"), wire.Str(wire.NodeName, "iqn.x:new"))
	if lost := c.deliver(t.Context(), clock, r.db.Notices(old, time.Now())); len(lost) != 0 || len(heard) != 1 ||
		(<-heard).Function != wire.SCN {
		t.Errorf("%v are lost; it was told %d times", lost, len(heard))
	}

	mute.Store(true)
	gone := 0
	for range maxMissedInquiries {
		gone += round()
	}
	if gone != 1 {
		t.Errorf("%d portals go that had answered and are silent", gone)
	}
}

// Undelivered notifications are sent in order, over one connection, once the subscriber listens.
// They are dropped if it never does.
func TestNotificationsAreRetried(t *testing.T) {
	t.Parallel()
	at := net.TCPAddrFromAddrPort(netip.MustParseAddrPort(testproc.FreeAddr(t)))
	clock := env.NewManual(env.Boot(time.Hour))
	c := newClients(1, nil)
	to := isns.Listener{AddrPort: at.AddrPort()}
	news := func(names ...string) (out []isns.Notice) {
		for _, n := range names {
			out = append(out, isns.Notice{To: to, Message: &wire.Message{Function: wire.SCN,
				Attrs: []wire.Attr{wire.Str(wire.NodeName, n)}}})
		}
		return out
	}
	c.deliver(t.Context(), clock, news("a", "b"))
	c.deliver(t.Context(), clock, news("c"))

	ln, err := net.ListenTCP("tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	var told string
	from := map[net.Addr]bool{}
	srv := &isns.Server{Answer: func(_ context.Context, m *wire.Message, _, _ netip.Addr) *wire.Message {
		told += m.Source()
		return &wire.Message{Function: m.Function, Response: true, Transaction: m.Transaction, Status: wire.Busy}
	}}
	go func() { done <- srv.Serve(ctx, &counted{ln, from}) }()
	clock.Step(time.Minute)
	lost := c.deliver(t.Context(), clock, news("d"))
	cancel()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if told != "abcd" || len(from) != 1 || len(lost)+len(c.outboxes) != 0 {
		t.Errorf("it was told %q over %d connections; %v is lost, %v left", told, len(from), lost, c.outboxes)
	}

	lost = c.deliver(t.Context(), clock, news("e"))
	for i := 1; i < maxDeliveryFailures; i++ {
		if len(lost) != 0 {
			t.Fatalf("given up after %d times", i)
		}
		clock.Step(time.Minute)
		lost = c.deliver(t.Context(), clock, nil)
	}
	if len(lost) != 1 || len(c.outboxes) != 0 {
		t.Errorf("%v is lost, %v left", lost, c.outboxes)
	}
}

// counted records the addresses of accepted connections.
type counted struct {
	net.Listener
	from map[net.Addr]bool
}

func (l *counted) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.from[c.RemoteAddr()] = true
	}
	return c, err
}
