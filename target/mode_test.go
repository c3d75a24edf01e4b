package target

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// shared simulates the cluster-wide reservations of a volume. It stores mode pages if keeps is set.
type shared struct {
	mu    sync.Mutex
	state *pr.State
	keeps bool
	modes chan struct{} // if set, a MODE SELECT waits for it
	waits atomic.Bool   // waits is set when a MODE SELECT has begun to wait.
}

func (r *shared) Conflicts(n pr.Nexus, c scsi.Conflict) bool { return r.Snapshot().Conflicts(n, c) }
func (r *shared) KeepsModes() bool                           { return r.keeps }

func (r *shared) Snapshot() *pr.State {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state
}

func (r *shared) Apply(_ context.Context, q pr.Request) (pr.Result, error) {
	if q.Kind == pr.KindModes && r.modes != nil {
		r.waits.Store(true)
		<-r.modes
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	next := r.state.Clone()
	res := next.Apply(q)
	r.state = next
	return res, nil
}

// cached returns a LUN whose backing store loses unflushed writes in a power cut.
func cached(t *testing.T, r Reservations) (LUN, block.Device, *fault.PowerCut) {
	t.Helper()
	m, err := mem.New(1<<20, 512)
	if err != nil {
		t.Fatal(err)
	}
	pc := fault.NewPowerCut(m)
	l := lunOn(0, pc)
	l.Reservations = r
	return l, m, pc
}

// page reads a mode page with the given page control, and reports whether WP is set.
func (c *client) page(page uint8, control uint64) (p scsi.ModePage, protected bool) {
	c.t.Helper()
	cdb, _ := scsi.Build(scsi.OpModeSense10, scsi.NoSA, scsi.Arg{ID: scsi.FPC, Value: control},
		scsi.Arg{ID: scsi.FPage, Value: uint64(page)}, scsi.Arg{ID: scsi.FAlloc, Value: 256})
	r := c.do(0, cdb, nil, 256)
	r.want(c.t, "mode sense", scsi.StatusGood, 0, 0)
	m, _, err := scsi.ParseMode(r.data, true)
	if err != nil || len(m.Pages) != 1 {
		c.t.Fatalf("%+v, %v", m, err)
	}
	return m.Pages[0], m.WriteProtect
}

// selecting returns a MODE SELECT that changes one bit, and its parameter list.
func (c *client) selecting(page uint8, at int, bit byte, on, save bool) (scsi.CDB, []byte) {
	c.t.Helper()
	p, _ := c.page(page, scsi.ModeCurrent)
	p.Saveable = false
	p.Body[at] &^= bit
	if on {
		p.Body[at] |= bit
	}
	list := (&scsi.ModeData{Pages: []scsi.ModePage{p}}).Bytes10()
	args := []scsi.Arg{{ID: scsi.FPF, Value: 1}, {ID: scsi.FParamLen, Value: uint64(len(list))}}
	if save {
		args = append(args, scsi.Arg{ID: scsi.FSP, Value: 1})
	}
	cdb, err := scsi.Build(scsi.OpModeSelect10, scsi.NoSA, args...)
	if err != nil {
		c.t.Fatal(err)
	}
	return cdb, list
}

func (c *client) selects(page uint8, at int, bit byte, on bool) result {
	c.t.Helper()
	cdb, list := c.selecting(page, at, bit, on, false)
	return c.do(0, cdb, list, 0)
}

// durable reports whether a write without FUA survives a power cut right after its status.
func (c *client) durable(lba uint64, m block.Device, pc *fault.PowerCut) bool {
	c.t.Helper()
	c.do(0, scsi.Write(lba, 1, false), fill('x', 1), 0).want(c.t, "write", scsi.StatusGood, 0, 0)
	if err := pc.Cut(func(int64, int) int { return 0 }); err != nil {
		c.t.Fatal(err)
	}
	b := make([]byte, 512)
	if err := m.ReadAt(c.t.Context(), b, int64(lba)*512); err != nil {
		c.t.Fatal(err)
	}
	return b[0] == 'x'
}

// Selected mode page values belong to the volume. The next node to serve it has them before its
// first command, and they survive resets.
func TestModePagesOfAVolume(t *testing.T) {
	t.Parallel()
	r := &shared{state: &pr.State{}, keeps: true}
	l1, _, _ := cached(t, r)
	l2, _, _ := cached(t, r)
	l3, m3, pc3 := cached(t, r)
	one, two := newBench(t, Options{}, l1), newBench(t, Options{}, l2)
	a := one.ready(loginOpt{name: "iqn.2026-01.net.host:a"})
	b := one.ready(loginOpt{name: "iqn.2026-01.net.host:b"})
	c := two.ready(loginOpt{name: "iqn.2026-01.net.host:c"})
	next := newBench(t, Options{}, l3).ready(loginOpt{name: "iqn.2026-01.net.host:a"})
	if p, _ := next.page(scsi.ModeCaching, scsi.ModeCurrent); p.Body[0]&cachingWCE == 0 {
		t.Fatal("there is no write cache")
	}

	cdb, list := a.selecting(scsi.ModeCaching, 0, cachingWCE, false, true)
	a.do(0, cdb, list, 0).want(t, "mode select", scsi.StatusGood, 0, 0)
	b.do(0, scsi.TestUnitReady(), nil, 0).want(t, "another initiator", scsi.StatusCheckCondition, scsi.UnitAttention,
		scsi.ASCModeChanged)
	b.clearUA(0)
	a.do(0, scsi.TestUnitReady(), nil, 0).want(t, "who selected", scsi.StatusGood, 0, 0)

	if !next.durable(2, m3, pc3) {
		t.Error("the next node caches the first write")
	}
	if err := two.srv.Enforce(t.Context(), l2.Volume, pr.Result{}); err != nil {
		t.Fatal(err)
	}
	c.do(0, scsi.TestUnitReady(), nil, 0).want(t, "through another node", scsi.StatusCheckCondition, scsi.UnitAttention,
		scsi.ASCModeChanged)

	b.tmf(iscsi.FuncLUReset, 0, 0, 0)
	b.must(&iscsi.TaskMgmtResponse{})
	for _, x := range []*client{a, c} {
		x.clearUA(0)
		for _, control := range []uint64{scsi.ModeCurrent, scsi.ModeSaved} {
			if p, _ := x.page(scsi.ModeCaching, control); p.Body[0]&cachingWCE != 0 || !p.Saveable {
				t.Errorf("page control %d: %+v", control, p)
			}
		}
	}
}

// Until the Raft log can store mode pages, hosts cannot turn the write cache off, because the next
// node would not know. Changes to other bits last as long as this process serves the volume.
func TestModePagesWithoutKeeper(t *testing.T) {
	t.Parallel()
	r := &shared{state: &pr.State{}}
	l, _, _ := cached(t, r)
	c := newBench(t, Options{}, l).ready(loginOpt{})
	if p, _ := c.page(scsi.ModeCaching, scsi.ModeChangeable); p.Body[0]&cachingWCE != 0 {
		t.Error("WCE is said to be changeable")
	}
	c.selects(scsi.ModeCaching, 0, cachingWCE, false).want(t, "WCE=0", scsi.StatusCheckCondition, scsi.IllegalRequest,
		scsi.ASCInvalidFieldParam)
	c.selects(scsi.ModeControl, 2, controlSWP, true).want(t, "SWP=1", scsi.StatusGood, 0, 0)
	if _, protected := c.page(scsi.ModeControl, scsi.ModeCurrent); !protected || len(r.state.Modes) > 0 {
		t.Errorf("write protected: %v, the log has %v", protected, r.state.Modes)
	}
	cdb, list := c.selecting(scsi.ModeControl, 2, controlSWP, false, true)
	c.do(0, cdb, list, 0).want(t, "SP=1", scsi.StatusCheckCondition, scsi.IllegalRequest, scsi.ASCSavingNotSupported)

	l, _, _ = cached(t, r)
	l.Device = synced{l.Device}
	c = newBench(t, Options{}, l).ready(loginOpt{})
	for _, on := range []bool{true, false} {
		c.selects(scsi.ModeCaching, 0, cachingWCE, on).want(t, "WCE of a store without a cache", scsi.StatusGood, 0, 0)
	}
}

// synced is a store without a write cache.
type synced struct{ block.Device }

func (d synced) Info() block.Info {
	i := d.Device.Info()
	i.Caps.WriteCache = false
	return i
}

// A host cannot override an administrator's settings for a read-only LUN or a disabled write cache.
func TestModePagesDoNotOverrideConfiguration(t *testing.T) {
	t.Parallel()
	r := &shared{state: &pr.State{}, keeps: true}
	l, m, pc := cached(t, r)
	b := newBench(t, Options{}, l)
	c := b.ready(loginOpt{})
	c.selects(scsi.ModeCaching, 0, cachingWCE, false).want(t, "WCE=0", scsi.StatusGood, 0, 0)
	c.selects(scsi.ModeCaching, 0, cachingWCE, true).want(t, "WCE=1", scsi.StatusGood, 0, 0)

	b.conf.Targets[0].LUNs[0].NoCache = true
	b.apply()
	c = b.ready(loginOpt{})
	c.selects(scsi.ModeCaching, 0, cachingWCE, true).want(t, "WCE=1", scsi.StatusCheckCondition, scsi.IllegalRequest,
		scsi.ASCInvalidFieldParam)

	b.conf.Targets[0].LUNs[0].ReadOnly = true
	b.apply()
	c = b.ready(loginOpt{})
	for _, on := range []bool{true, false} {
		c.selects(scsi.ModeControl, 2, controlSWP, on).want(t, "SWP", scsi.StatusGood, 0, 0)
		if _, protected := c.page(scsi.ModeControl, scsi.ModeCurrent); !protected {
			t.Errorf("SWP %v: not write protected", on)
		}
		c.do(0, scsi.Write(1, 1, false), fill('y', 1), 0).want(t, "write", scsi.StatusCheckCondition, scsi.DataProtect,
			scsi.ASCWriteProtected)
	}
	c.selects(scsi.ModeControl, 2, controlSWP, false).want(t, "SWP=0", scsi.StatusGood, 0, 0)

	b.conf.Targets[0].LUNs[0].ReadOnly = false
	b.apply()
	if !b.ready(loginOpt{}).durable(1, m, pc) {
		t.Error("a host's WCE=1 outlives the administrator's write-cache off")
	}
}

// GOOD for WCE=0 means that all acknowledged writes are durable, including writes admitted before
// the MODE SELECT.
func TestModeSelectWaitsForWrites(t *testing.T) {
	t.Parallel()
	l, m, pc := cached(t, nil)
	f := fault.New(pc)
	l.Device = f
	b := newBench(t, Options{}, l)
	a, c := b.ready(loginOpt{name: "iqn.2026-01.net.host:a"}), b.ready(loginOpt{name: "iqn.2026-01.net.host:c"})
	cdb, list := a.selecting(scsi.ModeCaching, 0, cachingWCE, false, false)
	hold := make(chan struct{})
	free := sync.OnceFunc(func() { f.Set(); close(hold) })
	t.Cleanup(free)
	f.Set(fault.Rule{Ops: fault.Write, Hold: hold})
	c.send(c.command(0, scsi.Write(1, 1, false), fill('1', 1), 0), fill('1', 1))
	testwait.Until(t, "the write reaches the disk", patience, func() bool { return f.Hits() == 1 })

	got := a.start(cdb, list)
	select {
	case r := <-got:
		t.Fatalf("answered %v before a write with the cache on has ended", r.status)
	case <-time.After(200 * time.Millisecond):
	}
	free()
	(<-got).want(t, "mode select", scsi.StatusGood, 0, 0)
	c.must(&iscsi.ScsiResponse{})
	if err := pc.Cut(func(int64, int) int { return 0 }); err != nil {
		t.Fatal(err)
	}
	p := make([]byte, 512)
	if err := m.ReadAt(t.Context(), p, 512); err != nil || !bytes.Equal(p, fill('1', 1)) {
		t.Errorf("an acknowledged write is lost: %v", err)
	}
}

// A MODE SELECT may be queued in the Raft log behind the preemption that revokes its access. It is
// then rejected, and the two commands do not deadlock.
func TestModeSelectOfAPreemptedNexus(t *testing.T) {
	t.Parallel()
	r := &shared{state: &pr.State{}, keeps: true, modes: make(chan struct{})}
	l, _, _ := cached(t, r)
	b := newBench(t, Options{}, l)
	a, c := b.ready(loginOpt{name: "iqn.2026-01.net.host:a"}), b.ready(loginOpt{name: "iqn.2026-01.net.host:c"})
	a.pout(scsi.SARegister, 0, 0, 1).want(t, "register", scsi.StatusGood, 0, 0)
	c.pout(scsi.SARegister, 0, 0, 2).want(t, "register", scsi.StatusGood, 0, 0)
	c.pout(scsi.SAReserve, scsi.PRWriteExclusiveRegOnly, 2, 0).want(t, "reserve", scsi.StatusGood, 0, 0)
	cdb, list := c.selecting(scsi.ModeCaching, 0, cachingWCE, false, false)
	got := c.start(cdb, list)
	testwait.Until(t, "the command waits", patience, r.waits.Load)
	a.pout(scsi.SAPreemptAndAbort, scsi.PRWriteExclusiveRegOnly, 1, 2).want(t, "preempt and abort", scsi.StatusGood, 0, 0)
	close(r.modes)
	(<-got).want(t, "mode select", scsi.StatusReservationConflict, 0, 0)
	if len(r.Snapshot().Modes) > 0 {
		t.Errorf("the log has %v", r.Snapshot().Modes)
	}
}
