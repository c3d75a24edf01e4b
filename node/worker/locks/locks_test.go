package locks

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestLocksStopWithTheLease(t *testing.T) {
	c := env.NewManual(0)
	w := newWorker(c, func() {})
	gate := func() string { var r ipc.Report; w.Report(&r); return r.Gate }
	if gate() != "shut" {
		t.Fatal("open without a lease")
	}
	w.OnState(ipc.State{Incarnation: 1})
	w.OnLease(ipc.Lease{End: env.Boot(2 * time.Second)}, false)
	if gate() != "shut" {
		t.Fatal("open before the state has reached the lease's minimum")
	}
	w.OnLease(ipc.Lease{End: env.Boot(2 * time.Second)}, true)
	w.OnLease(ipc.Lease{End: env.Boot(time.Second)}, true) // a lease is never shortened
	c.Step(2*time.Second - 1)
	if gate() != "serving" {
		t.Fatal("shut within the lease")
	}
	c.Step(1)
	if gate() != "shut" {
		t.Fatal("open after the lease: locks have no orphan time")
	}
	w.OnLease(ipc.Lease{End: env.Boot(9 * time.Second)}, true)
	w.OnState(ipc.State{Incarnation: 2})
	if gate() != "shut" {
		t.Fatal("the lease of another incarnation counts")
	}
}

func TestTheLeaseOutlivesItsWorker(t *testing.T) {
	page := filepath.Join(t.TempDir(), "lease")
	next := func(inc uint64, resume bool) *worker {
		w := newWorker(env.NewManual(0), func() {})
		w.OnState(ipc.State{Incarnation: inc})
		if err := w.persistLease(page, resume); err != nil {
			t.Fatal(err)
		}
		return w
	}
	left := func(w *worker) time.Duration { _, l := w.latest(); return l }
	next(1, false).OnLease(ipc.Lease{End: env.Boot(2 * time.Second)}, true)
	if l := left(next(1, true)); l != 2*time.Second {
		t.Errorf("the next worker has %v left", l)
	}
	if l := left(next(2, true)); l != 0 {
		t.Errorf("another incarnation has %v of it", l)
	}
	if l := left(next(1, true)); l != 0 {
		t.Errorf("%v came back", l)
	}
	next(1, false).OnLease(ipc.Lease{End: env.Boot(2 * time.Second)}, true)
	if l := left(next(1, false)); l != 0 {
		t.Errorf("a kernel without lockspaces goes on with %v", l)
	}
}

// stopper is a lock manager that implements only Stop.
type stopper struct {
	control.Kernel
	stopped []string
}

func (k *stopper) Stop(space string) error {
	k.stopped = append(k.stopped, space)
	return nil
}

// Without a network, host names cannot be resolved. The lockspaces must stop anyway.
func TestLocksStopWithoutNames(t *testing.T) {
	t.Parallel()
	w := newWorker(env.NewManual(0), func() {})
	ms, err := json.Marshal(members.State{Members: map[string]*members.Record{
		"n1": {Name: "n1", Index: 1, Incarnation: 1, Status: members.Member,
			Addresses: members.Addresses{Raft: "192.0.2.1:7421"}},
		"n2": {Name: "n2", Index: 2, Incarnation: 1, Status: members.Member,
			Addresses: members.Addresses{Raft: "n2.example:7421"}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	w.OnState(ipc.State{Node: "n1", Incarnation: 1, Members: ms, Lockspaces: json.RawMessage("{}")})
	ctx, cancel := context.WithCancel(context.Background())
	where := newAddrCache(ctx, func() {})
	where.look = func(ctx context.Context, _, _ string) ([]netip.Addr, error) {
		<-ctx.Done() // no DNS server responds
		return nil, ctx.Err()
	}
	k := &stopper{}
	running := control.Memory{Spaces: map[string]*control.Local{"fs1": {Seq: 1, Taken: true, Over: true}}}
	srv, err := ipc.Listen(filepath.Join(t.TempDir(), "locks"), ipc.WorkerHello{Kind: ipc.Locks}, w, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	d := &driver{w: w, log: zap.NewNop(), where: where, srv: srv,
		e: control.New(k, running, func(control.Memory) error { return nil })}

	d.step(ctx)

	if len(k.stopped) != 1 || k.stopped[0] != "fs1" {
		t.Errorf("without a lease and without names the kernel was told to stop %v, want [fs1]", k.stopped)
	}
	cancel()
	where.wait()
	srv.Serve(ctx) // closes the server
}

func TestPlaces(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	news := make(chan struct{}, 1)
	p := newAddrCache(ctx, func() { news <- struct{}{} })
	p.look = func(_ context.Context, _, host string) ([]netip.Addr, error) {
		switch host {
		case "n1": // as in Debian's /etc/hosts
			return []netip.Addr{netip.MustParseAddr("127.0.1.1")}, nil
		case "n2":
			return []netip.Addr{netip.MustParseAddr("127.0.1.1"), netip.MustParseAddr("::ffff:192.0.2.2")}, nil
		}
		return nil, errors.New("no such host")
	}
	if a, err := p.find("[2001:db8::1]:7421"); err != nil || a != netip.MustParseAddr("2001:db8::1") {
		t.Errorf("a literal: %v, %v", a, err)
	}
	if _, err := p.find("n2:7421"); err == nil {
		t.Error("a name has an address before anybody looked")
	}
	<-news
	if a, err := p.find("n2:7421"); err != nil || a != netip.MustParseAddr("192.0.2.2") {
		t.Errorf("n2: %v, %v", a, err)
	}
	_, _ = p.find("n1:7421")
	p.wait()
	if _, err := p.find("n1:7421"); err == nil || !strings.Contains(err.Error(), "listen.advertise") {
		t.Errorf("a name that is this host alone: %v", err)
	}
}
