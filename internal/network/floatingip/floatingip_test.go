package floatingip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
)

// TestMain is also the program that a test runs inside of a network namespace.
func TestMain(m *testing.M) {
	if len(os.Args) == 4 && os.Args[1] == "floating" {
		// The last argument is ADDRESS or ADDRESS/PREFIX@INTERFACE.
		text, name, named := strings.Cut(os.Args[3], "@")
		on := Link{Name: name}
		if named {
			prefix := netip.MustParsePrefix(text)
			text, on.Bits = prefix.Addr().String(), prefix.Bits()
		}
		a := netip.MustParseAddr(text)
		err := map[string]func() error{
			"take":     func() error { return on.Take(context.Background(), a) },
			"taken":    func() error { return on.Taken(context.Background(), a) },
			"drop":     func() error { return Drop(a) },
			"announce": func() error { return on.Announce(a) },
			"hear":     func() error { return hear(a) },
			"carrier":  func() error { return on.Carrier(a) },
		}[os.Args[2]]()
		if err != nil {
			fmt.Print(err)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// hear listens for an announcement of the address and reports the outcome as an error.
func hear(a netip.Addr) error {
	l, err := Link{}.Interface(a)
	if err != nil {
		return err
	}
	s, err := open(l)
	if err != nil {
		return err
	}
	defer s.close()
	mac, err := s.awaitReply(context.Background(), a, time.Second)
	if err == nil && mac == nil {
		return errors.New("silence")
	}
	return errors.Join(err, errors.New("heard"))
}

// An address moves from one machine to another, and a third machine with a cached ARP entry reaches
// it immediately. No machine takes an address that another machine has.
func TestMove(t *testing.T) {
	n := testnet.New(t)
	seg := n.Bridge("10.82.0.254/24")
	a, b, client := seg.Attach(n.Node("a"), "10.82.0.1/24"), seg.Attach(n.Node("b"), "10.82.0.2/24"),
		seg.Attach(n.Node("client"), "10.82.0.3/24")
	const moving = "10.82.0.50"
	// The client trusts its ARP entries for an hour, so it finds a moved address only if that is announced.
	if out, err := client.Node().Run("ip", "ntable", "change", "name", "arp_cache", "dev", client.If,
		"base_reachable", "3600000", "delay_probe", "3600000", "gc_stale", "3600000"); err != nil {
		t.Fatal(out, err)
	}
	do := func(p *testnet.Port, verb, addr, want string) {
		t.Helper()
		out, err := p.Node().Run(os.Args[0], "floating", verb, addr)
		if err != nil || !strings.Contains(out, want) || want == "" && out != "" {
			t.Fatalf("%s %s at %s: %q %v, want %q", verb, addr, p.IP(), out, err, want)
		}
	}
	reach := func(p *testnet.Port, moving string) {
		t.Helper()
		l, err := p.Node().Listen("tcp", net.JoinHostPort(moving, "3260"))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c, err := client.Node().Dial(ctx, "tcp", net.JoinHostPort(moving, "3260"))
		if err != nil {
			t.Fatalf("the client does not find %s at %s: %v", moving, p.IP(), err)
		}
		_ = c.Close()
	}
	do(a, "taken", moving, "")
	for i, p := range []*testnet.Port{a, b, client} {
		const setUp = `echo 0 >/proc/sys/net/ipv6/conf/$0/disable_ipv6 && ip addr add $1 dev $0 nodad &&
			ip ntable change name ndisc_cache dev $0 base_reachable 3600000 delay_probe 3600000 gc_stale 3600000`
		if out, err := p.Node().Run("sh", "-c", setUp, p.If, fmt.Sprintf("fd82::%d/64", i+1)); err != nil {
			t.Fatal(out, err)
		}
	}
	for _, moving := range []string{moving, moving, moving, "fd82::50"} {
		do(a, "take", moving, "")
		do(a, "take", moving, "") // a second take changes nothing
		reach(a, moving)
		do(b, "take", moving, ErrTaken.Error())
		do(a, "drop", moving, "")
		do(a, "drop", moving, "")
		do(b, "take", moving, "")
		reach(b, moving)
		do(b, "drop", moving, "")
	}
	// A named interface can take addresses in a network in which the node has no address. Dropping
	// one of them leaves the other working.
	for _, x := range []struct{ client, first, second, bits string }{
		{"10.84.0.3", "10.84.0.50", "10.84.0.51", "/24"},
		{"fd84::3", "fd84::50", "fd84::51", "/64"},
	} {
		if out, err := client.Node().Run("ip", "addr", "add", x.client+x.bits, "dev", client.If, "nodad"); err != nil {
			t.Fatal(out, err)
		}
		do(a, "take", x.first+x.bits+"@missing0", "missing0 is missing")
		for _, address := range []string{x.first, x.second, x.second} {
			do(a, "take", address+x.bits+"@"+a.If, "")
			reach(a, address)
		}
		do(b, "take", x.first+x.bits+"@"+b.If, ErrTaken.Error())
		do(a, "drop", x.first, "")
		reach(a, x.second)
		do(a, "drop", x.second, "")
	}
	noRoutes := func(why string) {
		t.Helper()
		if out, err := a.Node().Run("sh", "-ec", "ip -4 route show proto $0; ip -6 route show proto $0",
			fmt.Sprint(routeProtocol)); err != nil || out != "" {
			t.Errorf("%s: %s %v", why, out, err)
		}
	}
	noRoutes("a route outlives its addresses")
	do(a, "take", moving+"/25@"+a.If, "")
	noRoutes("a route diverts the traffic of the node's own network")
	do(a, "drop", moving, "")
	// The machine that has the address announces it on every request, and no other machine does.
	do(b, "take", moving, "")
	hears := func(p *testnet.Port) (got string) {
		heard := make(chan string, 1)
		go func() {
			out, err := client.Node().Run(os.Args[0], "floating", "hear", moving)
			heard <- fmt.Sprint(out, err)
		}()
		for {
			do(p, "announce", moving, "")
			select {
			case got = <-heard:
				return got
			case <-time.After(20 * time.Millisecond):
			}
		}
	}
	got := ""
	for range 20 { // on a busy machine, the listener's second may pass before the announcement
		if got = hears(b); strings.HasPrefix(got, "heard") {
			break
		}
	}
	if !strings.HasPrefix(got, "heard") {
		t.Errorf("when %s announces, a neighbour hears %q", b.IP(), got)
	}
	do(b, "drop", moving, "") // otherwise its kernel may reply to a neighbor's ARP check
	if got = hears(a); !strings.HasPrefix(got, "silence") {
		t.Errorf("when %s announces, which has not got the address, a neighbour hears %q", a.IP(), got)
	}

	// After a takeover of a lost machine's address, connections from a third machine are reset.
	if l, err := a.Node().Listen("tcp", a.IP()+":3260"); err != nil {
		t.Fatal(err)
	} else if c, err := client.Node().Dial(t.Context(), "tcp", a.IP()+":3260"); err != nil {
		t.Fatal(err)
	} else {
		defer l.Close()
		defer c.Close()
	}
	do(a, "carrier", moving, "")
	a.Down()
	do(a, "carrier", moving, "has no carrier")
	do(b, "take", a.IP(), "")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := client.Node().Dial(ctx, "tcp", a.IP()+":3260"); err == nil ||
		!strings.Contains(err.Error(), unix.ECONNREFUSED.Error()) {
		t.Errorf("the lost machine's port: %v", err)
	}
	do(b, "drop", a.IP(), "")
	a.Up()
	do(a, "take", "10.83.0.1", ErrNoNetwork.Error())
	// Drop must not remove the machine's own address.
	do(a, "drop", a.IP(), "")
	do(client, "taken", a.IP(), ErrTaken.Error())
}

func TestConflictingMAC(t *testing.T) {
	own, other := []byte{1, 2, 3, 4, 5, 6}, []byte{6, 5, 4, 3, 2, 1}
	a, b := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	for name, x := range map[string]struct {
		b    []byte
		want string
	}{
		"has it":           {packet(arpReply, other, a, b), "06:05:04:03:02:01"},
		"asks from it":     {packet(arpRequest, other, a, b), "06:05:04:03:02:01"},
		"asks for it":      {packet(arpRequest, other, b, a), ""},
		"ourselves":        {packet(arpReply, own, a, a), ""},
		"cut off":          {packet(arpReply, other, a, b)[:arpLen-1], ""},
		"another protocol": {append([]byte{0, 1, 0, 0}, packet(arpReply, other, a, b)[4:]...), ""},
	} {
		if got := conflictingMAC(x.b, a, own).String(); got != x.want {
			t.Errorf("%s: %q, want %q", name, got, x.want)
		}
	}
	if unix.ETH_P_IP != 0x800 {
		t.Error("the protocol of the table")
	}
}
