package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/isns"
	"github.com/blockhouse-san/blockhouse/isns/wire"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestISNSServer checks that hosts find their targets through iSNS on any node, that all nodes
// return the same registrations, and that every query is still served when a node is killed.
func TestISNSServer(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	ctx := t.Context()
	const friend = "iqn.2026-01.org.example:friend"
	do := func(n *cluster.Node, command string) string {
		t.Helper()
		out, err := n.Command(ctx, command)
		if err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
		return out
	}
	n1 := c.Nodes[0]
	do(n1, "clusteradm target create disks")
	do(n1, "clusteradm target create others")
	do(n1, "clusteradm lun create db --target disks --size 16M --replicas 2")
	do(n1, "clusteradm acl add disks "+friend)
	if _, err := isns.Targets(ctx, n1.IP, friend); err == nil {
		t.Error("a node responds before iSNS is enabled")
	}
	do(n1, "clusteradm isns enable")
	c.Wait("all nodes answer", 60*time.Second, func() (bool, string) {
		out, err := n1.Command(ctx, "clusteradm isns show")
		return err == nil && strings.Count(out, "open") == 3, out
	})

	// The iSNS results of every node must match SendTargets discovery on each node that has a
	// replica.
	v, err := api.Get[api.Volume](ctx, n1.API(), api.PathVolumes+"/db")
	if err != nil || len(v.Replicas) != 2 {
		t.Fatalf("%+v, %v", v, err)
	}
	var want []string
	for _, n := range c.Nodes {
		if !slices.Contains(v.Replicas, n.Name) {
			continue
		}
		l, err := initiator.Discover(ctx, n.IP, initiator.Config{InitiatorName: friend})
		if err != nil {
			t.Fatal(err)
		}
		var said []string
		for _, x := range l {
			for _, p := range x.Portals {
				said = append(said, fmt.Sprintf("%s %s", x.Name, p))
			}
		}
		slices.Sort(said)
		if len(said) != len(v.Replicas) || want != nil && !slices.Equal(said, want) {
			t.Errorf("discovery at %s names %v, elsewhere %v", n.Name, said, want)
		}
		want = said
	}
	found := func(n *cluster.Node, name string) string {
		t.Helper()
		l, err := isns.Targets(ctx, n.IP, name)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, f := range l {
			got = append(got, fmt.Sprintf("%s %s,%d", f.Target, f.Portal, f.Tag))
		}
		slices.Sort(got)
		return strings.Join(got, "\n")
	}
	for _, n := range c.Nodes {
		if got := found(n, friend); got != strings.Join(want, "\n") {
			t.Errorf("%s returned\n%s\nthe portals returned\n%s", n.Name, got, strings.Join(want, "\n"))
		}
		if got := found(n, friend+"2"); got != "" {
			t.Errorf("%s returned to an unregistered client:\n%s", n.Name, got)
		}
	}

	// The same applies to an address that is added to a node later.
	spare := c.Spare()
	do(n1, "clusteradm portal add "+n1.Name+" "+spare)
	c.Wait("n1 answers at its new address", 60*time.Second, func() (bool, string) {
		l, err := isns.Targets(ctx, spare, friend)
		there := slices.ContainsFunc(l, func(f isns.Found) bool { return f.Portal.Addr().String() == spare })
		return err == nil && there == slices.Contains(v.Replicas, n1.Name), fmt.Sprintf("%v, %v", l, err)
	})
	do(n1, "clusteradm portal rm "+n1.Name+" "+spare)

	registerWithExternalServer(t, c, do)
	queryOnNotification(t, c)

	// An array registers with one node and becomes visible on the others.
	const array = "iqn.2026-01.org.example:array"
	ask := func(n *cluster.Node, source string, f wire.Function, attrs ...wire.Attr) error {
		_, err := isns.Ask(ctx, n.IP, &wire.Message{Function: f,
			Attrs: append([]wire.Attr{wire.Str(wire.NodeName, source), wire.Ask(wire.Delimiter)}, attrs...)})
		return err
	}
	lead := c.Leader()
	rest := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *cluster.Node) bool { return n == lead })
	if err := ask(rest[0], array, wire.DevAttrReg, wire.Ask(wire.EntityID), wire.Str(wire.NodeName, array),
		wire.Num(wire.NodeType, wire.TypeTarget)); err != nil {
		t.Fatal(err)
	}
	if out := do(rest[1], "clusteradm isns clients"); !strings.Contains(out, array+" (target)") {
		t.Errorf("clients:\n%s", out)
	}
	if err := ask(rest[1], friend, wire.DevDereg, wire.Str(wire.NodeName, array)); err == nil ||
		!strings.Contains(err.Error(), "unauthorized") {
		t.Errorf("deregistration by another client: %v", err)
	}
	do(n1, "clusteradm isns domain add night "+array+" "+friend)
	if out := do(n1, "clusteradm isns domain list"); !strings.Contains(out, "night") {
		t.Errorf("domains:\n%s", out)
	}
	if got := found(rest[0], friend); got != "" { // the array has no portal, and the domain has no other target
		t.Errorf("in a domain without disks it sees\n%s", got)
	}
	do(n1, "clusteradm isns domain delete night")

	// 500 hosts send queries while the leader is killed. A host that gets no response tries the
	// next node.
	var wg sync.WaitGroup
	var mu sync.Mutex
	var slowest time.Duration
	start := make(chan struct{})
	for i := range 500 {
		wg.Go(func() {
			<-start
			time.Sleep(time.Duration(i) * time.Millisecond)
			began := time.Now()
			for k := 0; ; k++ {
				if err := askFrom(ctx, fmt.Sprintf("127.1.%d.%d", i/250, 1+i%250), c.Nodes[(i+k)%3].IP, friend); err == nil {
					break
				} else if k == 20 {
					t.Errorf("host %d: %v", i, err)
					break
				}
			}
			mu.Lock()
			defer mu.Unlock()
			slowest = max(slowest, time.Since(began))
		})
	}
	close(start)
	time.Sleep(200 * time.Millisecond)
	lead.Kill()
	wg.Wait()
	t.Logf("the slowest of 500 answers took %v", slowest)
	if slowest > 20*time.Second {
		t.Errorf("a host waited for %v", slowest)
	}
	c.Wait("the next leader accepts changes", 60*time.Second, func() (bool, string) {
		err := ask(rest[0], array, wire.DevDereg, wire.Str(wire.NodeName, array))
		return err == nil, fmt.Sprint(err)
	})
	if out := do(rest[1], "clusteradm isns clients"); strings.Contains(out, array) {
		t.Errorf("it has gone, and is listed:\n%s", out)
	}
	do(rest[0], "clusteradm isns disable")
	c.Wait("the port is closed", 60*time.Second, func() (bool, string) {
		conn, err := net.Dial("tcp", rest[1].IP+":3205")
		if err == nil {
			_ = conn.Close()
		}
		return err != nil, "open"
	})
}

// queryOnNotification subscribes to state change notifications and queries each new host as soon as it is
// notified. Every node must already return that host.
func queryOnNotification(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	const name = "iqn.2026-01.org.example:subscriber"
	hosts := func(ip string) (string, error) {
		r, err := isns.Ask(t.Context(), ip, &wire.Message{Function: wire.DevAttrQry,
			Attrs: []wire.Attr{wire.Str(wire.NodeName, name),
				wire.Num(wire.NodeType, wire.TypeInitiator), wire.Ask(wire.Delimiter), wire.Ask(wire.NodeName)}})
		if err != nil {
			return "", err
		}
		return fmt.Sprint(r.Attrs), nil
	}
	told := make(chan string, 100)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	srv := &isns.Server{Answer: func(_ context.Context, m *wire.Message, _, _ netip.Addr) *wire.Message {
		for i, a := range m.Attrs {
			if a.Tag != wire.NodeSCNs || a.Num() != wire.ObjectAdded || m.Attrs[i+1].Str() == name {
				continue
			}
			for _, n := range c.Nodes {
				if out, err := hosts(n.IP); err != nil || !strings.Contains(out, m.Attrs[i+1].Str()) {
					t.Errorf("%s does not return %s after the notification: %s, %v", n.Name, m.Attrs[i+1].Str(), out, err)
				}
			}
			told <- m.Attrs[i+1].Str()
		}
		return &wire.Message{Function: m.Function, Response: true, Transaction: m.Transaction, Attrs: m.Attrs[:1]}
	}}
	go func() { done <- srv.Serve(ctx, ln) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()

	port := wire.Num(wire.SCNPort, uint32(ln.Addr().(*net.TCPAddr).Port))
	ask := func(f wire.Function, source string, attrs ...wire.Attr) {
		t.Helper()
		m := &wire.Message{Function: f, Attrs: append([]wire.Attr{wire.Str(wire.NodeName, source)}, attrs...)}
		if _, err := isns.Ask(ctx, c.Nodes[0].IP, m); err != nil {
			t.Fatal(err)
		}
	}
	node := func(name string) []wire.Attr {
		id := wire.Str(wire.EntityID, name)
		return []wire.Attr{id, wire.Ask(wire.Delimiter), id, wire.Str(wire.NodeName, name),
			wire.Num(wire.NodeType, wire.TypeInitiator)}
	}
	ask(wire.DevAttrReg, name, append(node(name), wire.Addr(wire.PortalIP, netip.MustParseAddr("127.0.0.1")),
		wire.Num(wire.PortalPort, 860), port)...)
	ask(wire.SCNReg, name, wire.Str(wire.NodeName, name), wire.Ask(wire.Delimiter),
		wire.Num(wire.NodeSCNs, wire.ObjectAdded))
	for i := range 8 {
		host := fmt.Sprintf("iqn.2026-01.org.example:web%d", i)
		ask(wire.DevAttrReg, host, node(host)...)
		select {
		case got := <-told:
			if got != host {
				t.Errorf("notified of %s, want %s", got, host)
			}
		case <-time.After(time.Minute):
			t.Fatalf("no notification for %s", host)
		}
	}
}

// registerWithExternalServer makes the cluster register with an external iSNS server. Status must report a
// rejected registration until it succeeds.
func registerWithExternalServer(t *testing.T, c *cluster.Cluster, do func(*cluster.Node, string) string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	db := isns.New(isns.Rules{Period: 600})
	taken := &wire.Message{Function: wire.DevAttrReg, Attrs: []wire.Attr{
		wire.Str(wire.NodeName, "iqn.2026-01.org.example:x"), wire.Ask(wire.Delimiter),
		wire.Str(wire.NodeName, strings.Fields(do(c.Nodes[0], "clusteradm target list -o name"))[0])}}
	call := func(m *wire.Message, from, to netip.Addr) (a *wire.Message) {
		mu.Lock()
		defer mu.Unlock()
		a, db = db.Do(isns.Call{Message: m, From: from, To: to, Now: time.Now()})
		return a
	}
	stranger := netip.MustParseAddr("192.0.2.1")
	call(taken, stranger, netip.Addr{})

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	srv := &isns.Server{Answer: func(_ context.Context, m *wire.Message, from, to netip.Addr) *wire.Message {
		return call(m, from, to)
	}}
	go func() { done <- srv.Serve(ctx, ln) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	n1 := c.Nodes[0]
	do(n1, "clusteradm isns register "+ln.Addr().String())
	status := func(want bool) func() (bool, string) {
		return func() (bool, string) {
			out, err := n1.Command(ctx, "clusteradm status")
			return err == nil && strings.Contains(out, string(api.ProblemClusterISNSRegistrationFailed)) == want, out
		}
	}
	c.Wait("status reports the conflicting target name", 60*time.Second, status(true))
	call(&wire.Message{Function: wire.DevDereg, Attrs: []wire.Attr{taken.Attrs[0], wire.Ask(wire.Delimiter),
		taken.Attrs[2]}}, stranger, netip.Addr{})
	c.Wait("it is registered", 60*time.Second, status(false))
	// A new leader reports no problem before its first attempt to register.
	c.Wait("the other server lists the targets", time.Minute, func() (bool, string) {
		l, err := isns.Targets(ctx, ln.Addr().String(), "iqn.2026-01.org.example:x")
		return err == nil && len(l) > 0, fmt.Sprintf("%v, %v", l, err)
	})
	do(n1, "clusteradm isns register --off")
	c.Wait("it is out", 60*time.Second, func() (bool, string) {
		l, err := isns.Targets(ctx, ln.Addr().String(), "iqn.2026-01.org.example:x")
		return err == nil && len(l) == 0, fmt.Sprintf("%v, %v", l, err)
	})
}

// askFrom queries the targets of an initiator from the given source address.
func askFrom(ctx context.Context, from, server, name string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext(ctx, "tcp", server+":3205")
	if err != nil {
		return err
	}
	c := isns.NewClient(conn)
	defer c.Close()
	r, err := c.Do(ctx, &wire.Message{Function: wire.DevAttrQry, Attrs: []wire.Attr{wire.Str(wire.NodeName, name),
		wire.Num(wire.NodeType, wire.TypeTarget), wire.Ask(wire.Delimiter), wire.Ask(wire.NodeName)}})
	if err == nil && len(r.Attrs) < 3 {
		err = fmt.Errorf("%s knows no target", server)
	}
	return err
}
