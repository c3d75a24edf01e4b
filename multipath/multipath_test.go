package multipath_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"pgregory.net/rapid"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
)

// patience limits each wait for a condition.
const patience = time.Minute

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const iqn = "iqn.2026-01.org.example:disks"

// node is a target with two portals. Several nodes share one volume.
type node struct {
	srv  *target.Server
	conf target.Config
	at   []string
	gate *gate
}

// gate admits commands according to the port's access state.
type gate struct{ state *atomic.Uint32 }

func (g gate) Incarnation() target.Incarnation { return 1 }

func (gate) Now() env.Boot { return 0 }

func (g gate) Enter(_ target.Incarnation, op target.Op, _ env.Boot) error {
	if op == target.OpInquire || op == target.OpLogin {
		return nil
	}
	switch scsi.AccessState(g.state.Load()) {
	case scsi.AccessOptimized, scsi.AccessNonOptimized:
		return nil
	case scsi.AccessStandby:
		return target.ErrStandby
	case scsi.AccessTransitioning:
		return target.ErrNotReady
	}
	return target.ErrUnavailable
}

func (gate) Leave(target.Incarnation, target.Op, env.Boot) error { return nil }

// array is a volume and the nodes that serve it.
type array struct {
	tb     rapid.TB
	dev    block.Device
	states []*atomic.Uint32
	nodes  []*node
}

func newArray(tb rapid.TB, dev block.Device, states ...scsi.AccessState) *array {
	tb.Helper()
	a := &array{tb: tb, dev: dev}
	for _, s := range states {
		v := &atomic.Uint32{}
		v.Store(uint32(s))
		a.states = append(a.states, v)
	}
	for i := range states {
		n := &node{gate: &gate{a.states[i]}}
		var ports []netip.AddrPort
		for k := range 2 {
			// Both portals use port 0 (any free port), so they need different addresses.
			ports = append(ports, netip.MustParseAddrPort(fmt.Sprintf("127.0.0.%d:0", k+1)))
		}
		n.conf = target.Config{Targets: []target.Target{{IQN: iqn, TPGT: uint16(i + 1), RelPort: uint16(i + 1),
			Portals: ports, ACL: target.ACL{Open: true},
			LUNs: []target.LUN{{Number: 3, Volume: "v", Generation: 1, Device: dev, Gate: n.gate, Groups: a.groups(),
				Identity: target.Identity{Product: "test", Serial: "1", UUID: [16]byte{7}}}}}}}
		var err error
		if n.srv, err = target.New(target.Options{NopInterval: -1}); err != nil {
			tb.Fatal(err)
		}
		if err := n.srv.Apply(n.conf); err != nil {
			tb.Fatal(err)
		}
		for _, p := range ports {
			at, ok := n.srv.Addr(p)
			if !ok {
				tb.Fatal("no portal")
			}
			n.at = append(n.at, at.String())
		}
		a.nodes = append(a.nodes, n)
	}
	return a
}

func (a *array) groups() (gs []scsi.PortGroup) {
	for i, s := range a.states {
		gs = append(gs, scsi.PortGroup{State: scsi.AccessState(s.Load()), Group: uint16(i + 1), Ports: []uint16{uint16(i + 1)}})
	}
	return gs
}

// move sets the access states of the nodes' ports, in order, and applies the new states to all
// nodes.
func (a *array) move(states ...scsi.AccessState) {
	for i, s := range states {
		a.states[i].Store(uint32(s))
	}
	for _, n := range a.nodes {
		c := n.conf
		c.Targets = slices.Clone(c.Targets)
		c.Targets[0].LUNs = slices.Clone(c.Targets[0].LUNs)
		c.Targets[0].LUNs[0].Groups = a.groups()
		if err := n.srv.Apply(c); err != nil {
			a.tb.Errorf("apply: %v", err)
		}
	}
}

func (a *array) close() error {
	var errs []error
	for _, n := range a.nodes {
		errs = append(errs, n.srv.Close())
	}
	return errors.Join(append(errs, a.dev.Close())...)
}

func (a *array) end() {
	if err := a.close(); err != nil {
		a.tb.Errorf("close the targets: %v", err)
	}
}

func disk(tb rapid.TB, size int64) block.Device {
	d, err := mem.New(size, 512)
	if err != nil {
		tb.Fatal(err)
	}
	return d
}

// dial ignores the limit of one second that a path sets, because a busy machine can exceed it.
func dial(ctx context.Context, network, address string) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(context.WithoutCancel(ctx), network, address)
}

// options returns options whose timeouts a busy machine does not reach.
func options(portals ...string) multipath.Options {
	o := multipath.Options{Silence: time.Hour, Session: initiator.Config{InitiatorName: "iqn.2026-01.org.example:host",
		Dial: dial, LoginTimeout: 30 * time.Second, LogoutTimeout: time.Minute, AbortTimeout: time.Minute, NopInterval: time.Hour,
		NopTimeout: time.Hour}}
	for _, p := range portals {
		o.Paths = append(o.Paths, multipath.Target{Portal: p, IQN: iqn, LUN: 3})
	}
	return o
}

func open(tb testing.TB, o multipath.Options) *multipath.Device {
	tb.Helper()
	d, err := multipath.Open(tb.Context(), o)
	if err != nil {
		tb.Fatal(err)
	}
	return d
}

func usable(d *multipath.Device) (n int) {
	for _, p := range d.Paths() {
		if p.Usable {
			n++
		}
	}
	return n
}

type owned struct {
	block.Device
	a *array
}

func (o owned) Close() error {
	err := o.Device.Close()
	if errors.Is(err, block.ErrClosed) {
		return err
	}
	return errors.Join(err, o.a.close())
}

// TestConformance runs the block.Device conformance suite over two portals of one target.
func TestConformance(t *testing.T) {
	t.Parallel()
	blocktest.Run(t, blocktest.Store{New: func(tb rapid.TB) block.Device {
		a := newArray(tb, disk(tb, 512<<10), scsi.AccessOptimized)
		d, err := multipath.Open(context.Background(), options(a.nodes[0].at...))
		if err != nil {
			tb.Fatal(err)
		}
		return owned{d, a}
	}})
}

// relay simulates a network that buffers data. While it is blocked, it holds the bytes sent to the
// target. It delivers them later even if the sender has closed its connection.
type relay struct {
	l  net.Listener
	to string
	wg sync.WaitGroup
	mu struct {
		sync.Mutex
		open  chan struct{}
		conns []net.Conn
	}
	held atomic.Int64 // bytes
	// closedByTarget counts the connections whose target side has closed.
	closedByTarget atomic.Int64
}

func newRelay(t *testing.T, to string) *relay {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &relay{l: l, to: to}
	r.mu.open = make(chan struct{})
	close(r.mu.open)
	r.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			o, err := net.Dial("tcp", to)
			if err != nil {
				_ = c.Close()
				continue
			}
			r.mu.Lock()
			r.mu.conns = append(r.mu.conns, c, o)
			r.mu.Unlock()
			r.wg.Go(func() { r.pump(o, c, true) })
			r.wg.Go(func() { r.pump(c, o, false) })
		}
	})
	t.Cleanup(func() {
		r.set(true)
		_ = l.Close()
		r.cut()
		r.wg.Wait()
	})
	return r
}

func (r *relay) pump(dst, src net.Conn, toTarget bool) {
	q := make(chan []byte, 1<<12)
	r.wg.Go(func() {
		for b := range q {
			r.mu.Lock()
			open := r.mu.open
			r.mu.Unlock()
			<-open
			if toTarget {
				r.held.Add(-int64(len(b)))
			}
			if _, err := dst.Write(b); err != nil {
				continue
			}
		}
		if !toTarget {
			_ = dst.Close()
		}
	})
	for {
		b := make([]byte, 64<<10)
		n, err := src.Read(b)
		if n > 0 {
			if toTarget {
				r.held.Add(int64(n))
			}
			q <- b[:n]
		}
		if err != nil {
			if !toTarget {
				r.closedByTarget.Add(1)
			}
			close(q)
			return
		}
	}
}

func (r *relay) set(open bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	select {
	case <-r.mu.open:
		if !open {
			r.mu.open = make(chan struct{})
		}
	default:
		if open {
			close(r.mu.open)
		}
	}
}

// cut breaks all connections, on both sides.
func (r *relay) cut() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.mu.conns {
		_ = c.Close()
	}
	r.mu.conns = nil
}

func (r *relay) addr() string { return r.l.Addr().String() }

func same(b byte) []byte { return bytes.Repeat([]byte{b}, 4096) }

// TestPathLoss breaks paths repeatedly under load. No call may fail, and every block must hold its
// last acknowledged write.
func TestPathLoss(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	dev := disk(t, 4<<20)
	a := newArray(t, dev, scsi.AccessOptimized)
	defer a.end()
	rs := []*relay{newRelay(t, a.nodes[0].at[0]), newRelay(t, a.nodes[0].at[1])}
	d := open(t, options(rs[0].addr(), rs[1].addr()))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	var done atomic.Int64
	for w := range int64(16) {
		wg.Go(func() {
			got := make([]byte, 4096)
			for seq := 1; ctx.Err() == nil; seq++ {
				p := same(byte(seq))
				off := (w*8 + int64(seq%8)) * 4096
				if err := d.WriteAt(t.Context(), p, off, 0); err != nil {
					t.Errorf("write: %v", err)
					return
				}
				if err := d.ReadAt(t.Context(), got, off); err != nil || !bytes.Equal(got, p) {
					t.Errorf("read: %v, %d, want %d", err, got[0], p[0])
					return
				}
				done.Add(1)
			}
		})
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range 20 {
		before := done.Load()
		time.Sleep(time.Duration(50+r.IntN(150)) * time.Millisecond)
		testwait.Until(t, "writes continue", patience, func() bool { return done.Load() >= before+5 })
		rs[r.IntN(2)].cut()
	}
	cancel()
	wg.Wait()
	if err := d.Close(); err != nil {
		t.Error(err)
	}
	t.Logf("%d writes", done.Load())
}

// TestHandover moves the logical unit from node to node and back without any caller noticing.
func TestHandover(t *testing.T) {
	t.Parallel()
	a := newArray(t, disk(t, 1<<20), scsi.AccessOptimized, scsi.AccessStandby)
	defer a.end()
	o := options(a.nodes[0].at[0], a.nodes[1].at[0])
	o.CheckInterval = time.Hour // a write that waits for the next regular check fails
	d := open(t, o)
	defer d.Close()
	testwait.Until(t, "both nodes are there", patience, func() bool { ps := d.Paths(); return ps[0].Up && ps[1].Up })
	if p := d.Paths()[1]; p.Usable || p.State != scsi.AccessStandby || p.Priority != 1 {
		t.Errorf("the standby path is %+v", p)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var worst time.Duration
	for k := range 10 {
		from, to := k%2, 1-k%2
		now := []scsi.AccessState{scsi.AccessStandby, scsi.AccessStandby}
		now[from] = scsi.AccessTransitioning
		a.move(now...)
		moved := make(chan struct{})
		go func() {
			defer close(moved)
			time.Sleep(20 * time.Millisecond)
			now[from], now[to] = scsi.AccessStandby, scsi.AccessOptimized
			a.move(now...)
		}()
		began := time.Now()
		if err := d.WriteAt(ctx, same(byte(k)), 0, 0); err != nil {
			t.Fatal(err)
		}
		worst = max(worst, time.Since(began))
		<-moved
		testwait.Until(t, fmt.Sprint("only the new path is usable after handover ", k), patience, func() bool {
			ps := d.Paths()
			return !ps[from].Usable && ps[to].Usable
		})
	}
	t.Logf("20 ms of transition cost %v at most", worst)
}

// TestAdd checks that the device follows a volume to a node whose path was added after Open.
func TestAdd(t *testing.T) {
	t.Parallel()
	a := newArray(t, disk(t, 1<<20), scsi.AccessOptimized, scsi.AccessStandby)
	defer a.end()
	o := options(a.nodes[0].at[0])
	d := open(t, o)
	to := multipath.Target{Portal: a.nodes[1].at[0], IQN: iqn, LUN: 3}
	for range 2 {
		if err := errors.Join(d.Add(o.Paths[0]), d.Add(to)); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(d.Paths()); n != 2 {
		t.Errorf("%d paths, want 2", n)
	}
	a.move(scsi.AccessUnavailable, scsi.AccessOptimized)
	if err := d.WriteAt(t.Context(), same(7), 0, 0); err != nil {
		t.Error(err)
	}
	if err := d.Add(multipath.Target{Portal: "x:y:z", IQN: iqn}); err == nil {
		t.Error("a portal that is none was taken")
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
	if err := d.Add(multipath.Target{Portal: "127.0.0.1:1", IQN: iqn}); !errors.Is(err, block.ErrClosed) {
		t.Errorf("after the end: %v", err)
	}
}

// TestGrownElsewhere checks that a volume that grew while no path was up is fully usable over the
// next path.
func TestGrownElsewhere(t *testing.T) {
	t.Parallel()
	m := disk(t, 1<<20)
	a := newArray(t, m, scsi.AccessOptimized, scsi.AccessOptimized)
	defer a.end()
	d := open(t, options(a.nodes[0].at[0]))
	defer d.Close()
	if err := errors.Join(a.nodes[0].srv.Close(), m.(block.Resizer).Resize(2<<20)); err != nil {
		t.Fatal(err)
	}
	a.nodes = a.nodes[1:]
	if err := d.Add(multipath.Target{Portal: a.nodes[0].at[0], IQN: iqn, LUN: 3}); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the new path is there", patience, func() bool { return d.Paths()[1].Usable })
	if err := d.WriteAt(t.Context(), same(7), 2<<20-4096, 0); err != nil {
		t.Error(err)
	}
	if n := d.Info().Size; n != 2<<20 {
		t.Errorf("the size is %d, want %d", n, 2<<20)
	}
}

// TestGrownHere checks that the stale size from a standby node does not override the new size from
// the node that serves the volume.
func TestGrownHere(t *testing.T) {
	t.Parallel()
	m := disk(t, 1<<20)
	late, serves := newArray(t, disk(t, 1<<20), scsi.AccessStandby), newArray(t, m, scsi.AccessOptimized)
	defer late.end()
	defer serves.end()
	d := open(t, options(late.nodes[0].at[0], serves.nodes[0].at[0]))
	defer d.Close()
	testwait.Until(t, "both nodes are there", patience, func() bool { ps := d.Paths(); return ps[0].Up && ps[1].Up })
	if err := m.(block.Resizer).Resize(2 << 20); err != nil {
		t.Fatal(err)
	}
	if err := d.WriteAt(t.Context(), same(7), 2<<20-4096, 0); err != nil {
		t.Error(err)
	}
	if err := d.WriteAt(t.Context(), same(7), 2<<20, 0); !errors.Is(err, block.ErrOutOfRange) {
		t.Errorf("behind the new end: %v", err)
	}
}

// TestGrownIdle checks that an idle device picks up a new size, because an application that opens
// the disk reads the size first.
func TestGrownIdle(t *testing.T) {
	t.Parallel()
	m := disk(t, 1<<20)
	a := newArray(t, m, scsi.AccessOptimized)
	defer a.end()
	d := open(t, options(a.nodes[0].at[0]))
	defer d.Close()
	if err := m.(block.Resizer).Resize(2 << 20); err != nil {
		t.Fatal(err)
	}
	a.move(scsi.AccessOptimized) // notifies the initiators
	testwait.Until(t, "the new size is known", patience, func() bool { return d.Info().Size == 2<<20 })
}

// TestCloseFlushes checks that a write that a concurrent flush did not cover is durable after
// Close.
func TestCloseFlushes(t *testing.T) {
	t.Parallel()
	m := disk(t, 1<<20)
	held := make(chan struct{})
	f := fault.New(fault.NewPowerCut(m), fault.Rule{Ops: fault.Write, Hold: held})
	a := newArray(t, f, scsi.AccessOptimized)
	defer a.end()
	d := open(t, options(a.nodes[0].at[0]))
	wrote := make(chan error)
	go func() { wrote <- d.WriteAt(context.Background(), same(7), 0, 0) }()
	testwait.Until(t, "the write is at the disk", patience, func() bool { return f.Hits() == 1 })
	flushed := d.Flush(t.Context())
	close(held)
	if err := errors.Join(flushed, <-wrote, d.Close()); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 4096)
	if err := m.ReadAt(t.Context(), got, 0); err != nil || !bytes.Equal(got, same(7)) {
		t.Errorf("an acknowledged write is lost with the power: %v", err)
	}
}

// TestCloseInDoubt checks that Close returns even if a write is in doubt on a path that never
// recovers.
func TestCloseInDoubt(t *testing.T) {
	t.Parallel()
	held := make(chan struct{})
	f := fault.New(disk(t, 1<<20), fault.Rule{Ops: fault.Write, Hold: held})
	a := newArray(t, f, scsi.AccessOptimized)
	defer a.end()
	defer close(held)
	r := newRelay(t, a.nodes[0].at[0])
	o := options(r.addr())
	o.NoPathTimeout, o.Session.LogoutTimeout = -1, 50*time.Millisecond
	multipath.Drain(&o, 50*time.Millisecond)
	d := open(t, o)
	wrote := make(chan error, 1)
	go func() { wrote <- d.WriteAt(context.Background(), same(7), 0, 0) }()
	testwait.Until(t, "the write is at the disk", patience, func() bool { return f.Hits() == 1 })
	_ = r.l.Close()
	r.cut()
	testwait.Until(t, "the path is lost", patience, func() bool { return usable(d) == 0 })
	closed := make(chan error, 1)
	go func() { closed <- d.Close() }()
	select {
	case err := <-closed:
		if err == nil {
			t.Error("Close does not say that a write may be lost")
		}
	case <-time.After(30 * time.Second):
		t.Fatal("Close hangs")
	}
	if err := <-wrote; !errors.Is(err, block.ErrClosed) {
		t.Errorf("the write: %v", err)
	}
}

// TestDeposed fails over from an unresponsive node. The port states that its successor reports must
// settle the write in doubt long before any timeout.
func TestDeposed(t *testing.T) {
	t.Parallel()
	a := newArray(t, disk(t, 1<<20), scsi.AccessOptimized, scsi.AccessStandby)
	defer a.end()
	r := newRelay(t, a.nodes[0].at[0])
	d := open(t, options(r.addr(), a.nodes[1].at[0]))
	defer d.Close()
	testwait.Until(t, "both nodes are there", patience, func() bool { ps := d.Paths(); return ps[0].Up && ps[1].Up })
	r.set(false)
	began := time.Now()
	defer r.set(true)
	written := make(chan error, 1)
	go func() { written <- d.WriteAt(t.Context(), same(1), 0, 0) }()
	time.Sleep(300 * time.Millisecond)
	testwait.Until(t, "the relay holds the write", patience, func() bool { return r.held.Load() > 4096 })
	a.move(scsi.AccessUnavailable, scsi.AccessOptimized)
	testwait.Until(t, "the write completes", patience, func() bool { return len(written) > 0 })
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	t.Logf("served again after 300 ms, written after %v", time.Since(began))
}

// TestErrors checks that errors from the logical unit are returned immediately, that a call without
// a path fails after NoPathTimeout, and that Close fails the waiting calls.
func TestErrors(t *testing.T) {
	t.Parallel()
	bad := fault.New(disk(t, 1<<20), fault.Rule{Ops: fault.Read, Off: 8192, Len: 4096, Err: block.ErrMedium})
	a := newArray(t, bad, scsi.AccessOptimized)
	defer a.end()
	o := options(a.nodes[0].at...)
	o.NoPathTimeout = 300 * time.Millisecond
	d := open(t, o)
	testwait.Until(t, "two paths", patience, func() bool { return usable(d) == 2 })
	for _, x := range []struct {
		err, want error
	}{{d.ReadAt(t.Context(), same(0), 8192), block.ErrMedium}, {d.ReadAt(t.Context(), same(0), 1<<20), block.ErrOutOfRange}} {
		if !errors.Is(x.err, x.want) {
			t.Errorf("%v, want %v", x.err, x.want)
		}
	}
	if bad.Hits() != 1 {
		t.Errorf("a medium error was tried %d times", bad.Hits())
	}
	a.move(scsi.AccessUnavailable)
	began := time.Now()
	err := d.WriteAt(t.Context(), same(1), 0, 0)
	if took := time.Since(began); !errors.Is(err, block.ErrUnreachable) || took < 300*time.Millisecond {
		t.Errorf("after %v: %v", took, err)
	}
	if err := d.Close(); !errors.Is(err, block.ErrUnreachable) && !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("close without a path, with a write that was not flushed: %v", err)
	}
	if err := d.Close(); !errors.Is(err, block.ErrClosed) {
		t.Errorf("second close: %v", err)
	}

	a.move(scsi.AccessOptimized)
	o.NoPathTimeout = time.Minute
	d = open(t, o)
	a.move(scsi.AccessUnavailable)
	waits := make(chan error)
	go func() { waits <- d.ReadAt(t.Context(), same(1), 0) }()
	testwait.Until(t, "no path is usable", patience, func() bool { return usable(d) == 0 })
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if err := d.ReadAt(ctx, same(1), 0); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a read whose time ended: %v", err)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
	if err := <-waits; !errors.Is(err, block.ErrClosed) {
		t.Errorf("who waited for a path when the device was closed: %v", err)
	}
}

// TestWrongLUN checks that only paths to the same logical unit are used, and that Open fails
// without a usable path.
func TestWrongLUN(t *testing.T) {
	t.Parallel()
	a := newArray(t, disk(t, 1<<20), scsi.AccessOptimized)
	defer a.end()
	b := newArray(t, disk(t, 1<<20), scsi.AccessOptimized)
	defer b.end()
	other := b.nodes[0].conf
	other.Targets[0].LUNs[0].Identity.UUID = [16]byte{8}
	other.Targets[0].LUNs[0].Volume = "w"
	other.Targets[0].LUNs[0].Generation = 2
	if err := b.nodes[0].srv.Apply(other); err != nil {
		t.Fatal(err)
	}
	o := options(a.nodes[0].at[0])
	d := open(t, o)
	id := d.ID()
	if err := d.Close(); err != nil || !strings.HasPrefix(id, "naa.") {
		t.Errorf("%s: %v", id, err)
	}
	o = options(a.nodes[0].at[0], b.nodes[0].at[0])
	d = open(t, o)
	testwait.Until(t, "one path is refused", patience, func() bool {
		var no int
		for _, p := range d.Paths() {
			if p.Err != nil && strings.Contains(p.Err.Error(), "a different logical unit") {
				no++
			}
		}
		return no == 1 && usable(d) == 1
	})
	if err := d.Close(); err != nil {
		t.Error(err)
	}
	o = options("127.0.0.1:1", "127.0.0.1:2")
	if d, err := multipath.Open(t.Context(), o); err == nil {
		_ = d.Close()
		t.Error("opened without a path")
	} else if !strings.Contains(err.Error(), "127.0.0.1:1") || !strings.Contains(err.Error(), "127.0.0.1:2") {
		t.Errorf("the error does not name the paths: %v", err)
	}
}

func TestURL(t *testing.T) {
	t.Parallel()
	a := newArray(t, disk(t, 1<<20), scsi.AccessOptimized)
	defer a.end()
	for _, hosts := range []string{a.nodes[0].at[0], a.nodes[0].at[0] + "," + a.nodes[0].at[1],
		a.nodes[0].at[0] + ",1," + a.nodes[0].at[1] + ",1"} {
		d, err := multipath.OpenURL(t.Context(), "iscsi://"+hosts+"/"+iqn+"/3?data_digest=crc32c", options())
		if err != nil {
			t.Fatalf("%s: %v", hosts, err)
		}
		if m, ok := d.(*multipath.Device); ok != strings.Contains(hosts, ",127") || ok && len(m.Paths()) != 2 {
			t.Errorf("%s: %T", hosts, d)
		}
		if err := errors.Join(d.WriteAt(t.Context(), same(1), 0, block.FUA), d.Close()); err != nil {
			t.Errorf("%s: %v", hosts, err)
		}
	}
	for _, bad := range []string{"iscsi://a,b/" + iqn, "iscsi://a,,b/" + iqn + "/1", "iscsi://h:1,h:1/" + iqn + "/1",
		"http://a,b/" + iqn + "/1"} {
		if d, err := multipath.OpenURL(t.Context(), bad, options()); err == nil {
			_ = d.Close()
			t.Errorf("%s was opened", bad)
		}
	}
	a.move(scsi.AccessStandby)
	if _, err := multipath.OpenURL(t.Context(), "iscsi://"+a.nodes[0].at[0]+"/"+iqn+"/3", options()); err == nil ||
		!strings.Contains(err.Error(), "iscsi://HOST1,HOST2/"+iqn+"/3") {
		t.Errorf("at a node that does not serve it: %v", err)
	}
}
