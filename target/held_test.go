package target

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// waitingGate refuses writes with an error while wait is set, like the gate of a volume below its minimum.
type waitingGate struct {
	Open
	wait  atomic.Pointer[error]
	lease atomic.Uint64
}

func (g *waitingGate) Incarnation() Incarnation { return Incarnation(g.lease.Load()) }

func (g *waitingGate) Enter(in Incarnation, op Op, _ Boot) error {
	if in != g.Incarnation() {
		return ErrReset
	}
	if err := g.wait.Load(); err != nil && op != OpInquire {
		return *err
	}
	return nil
}

// heldBench has a host at a floating address. Its LUN 0 waits, and its LUN 1 works.
type heldBench struct {
	*bench
	gate *waitingGate
	c    *client
}

func newHeldBench(t *testing.T, why error) *heldBench {
	l, gate := lunOf(t, 0), &waitingGate{}
	l.Gate = gate
	b := &heldBench{bench: newBench(t, Options{}, l, lunOf(t, 1)), gate: gate}
	b.conf.Addresses = []Address{{Addr: anyPort.Addr(), Port: addressPort, Targets: []string{testIQN}}}
	b.apply()
	b.c = b.ready(loginOpt{})
	gate.wait.Store(&why)
	return b
}

// sendWrite sends a write of the first blocks, with as much immediate data as one block has.
func (c *client) sendWrite(l scsi.LUN, blocks int) *iscsi.ScsiCommand {
	data := bytes.Repeat([]byte{7}, 512*blocks)
	p := c.command(l, scsi.Write(0, uint32(blocks), false), data, 0)
	c.send(p, data[:512])
	return p
}

func (b *heldBench) awaitHeld(want int) {
	b.t.Helper()
	testwait.Until(b.t, "the commands are held", time.Minute, func() (bool, string) {
		n := 0
		for _, s := range b.srv.list() {
			s.mu.Lock()
			n += len(s.heldCommands.byTag)
			s.mu.Unlock()
		}
		return n == want, ""
	})
}

// wantUnwritten lets the volume return, and checks that no held write reaches it.
func (b *heldBench) wantUnwritten() {
	b.t.Helper()
	b.gate.wait.Store(nil)
	b.awaitHeld(0)
	got := b.ready(loginOpt{name: "iqn.2026-01.net.host:reader"}).do(0, scsi.Read(0, 1), nil, 512)
	if got.status != scsi.StatusGood || bytes.Contains(got.data, []byte{7}) {
		b.t.Errorf("a held write has run, or the read has failed with %s", got.status)
	}
}

// TestHeldCommandsLeaveTheWindowOpen sends several command windows of writes as an initiator would, which
// waits for MaxCmdSN.
func TestHeldCommandsLeaveTheWindowOpen(t *testing.T) {
	t.Parallel()
	const writes = 3 * 128
	for _, why := range []error{ErrUnsure, ErrStandby} {
		b := newHeldBench(t, why)
		c := b.c
		c.sendWrite(0, 1)
		b.awaitHeld(1)
		for range writes - 1 {
			for c.maxCmd.Less(c.cmdSN) {
				c.must(&iscsi.NopIn{})
			}
			c.sendWrite(0, 256) // no R2T may follow
		}
		b.awaitHeld(writes)
		if n := b.srv.buffered.Load(); n != 0 {
			t.Errorf("the held commands keep %d bytes", n)
		}
		next := func() (r iscsi.ScsiResponse) {
			for {
				h, _, err := c.recv()
				if err != nil || h.Opcode() != iscsi.OpNopIn && r.Decode(h) != nil {
					t.Fatalf("got %v, %v", h, err)
				}
				if h.Opcode() != iscsi.OpNopIn {
					return r
				}
			}
		}
		other := c.sendWrite(1, 1)
		if r := next(); r.ITT != other.ITT || r.Status != 0 {
			t.Fatalf("the write to the other LUN got %+v", r)
		}
		b.wantUnwritten()
		for range writes {
			if r := next(); scsi.Status(r.Status) != scsi.StatusBusy {
				t.Fatalf("a held write got %+v", r)
			}
		}
		c.do(0, scsi.Write(0, 1, false), make([]byte, 512), 0).want(t, "the repeated write", scsi.StatusGood, 0, 0)
	}
}

func TestHeldCommandsCloseTheWindowAtTheirLimit(t *testing.T) {
	t.Parallel()
	b := newHeldBench(t, ErrStandby)
	s, sent := b.srv.list()[0], 0
	for ; sent < 2*maxHeld; sent++ {
		if _, mx := s.window(); mx.Less(b.c.cmdSN) {
			b.awaitHeld(sent)
			if exp, mx := s.window(); mx.Less(exp) {
				break
			}
		}
		b.c.sendWrite(0, 1)
	}
	if want := maxHeld + s.limits.depth; sent != want {
		t.Errorf("the session has accepted %d commands, want %d", sent, want)
	}
}

// TestAHeldWriteNeverRuns ends the wait of a write in every way.
func TestAHeldWriteNeverRuns(t *testing.T) {
	t.Parallel()
	ownRequest := func(f iscsi.TaskFunc) func(*heldBench, *iscsi.ScsiCommand) {
		return func(b *heldBench, p *iscsi.ScsiCommand) {
			b.c.tmf(f, 0, p.ITT, p.CmdSN)
			var r iscsi.TaskMgmtResponse
			if b.c.must(&r); r.Response != iscsi.TaskComplete {
				b.t.Errorf("the request got %v", r.Response)
			}
			b.gate.wait.Store(nil)
			b.c.silent(4 * heldInterval)
		}
	}
	for name, event := range map[string]func(*heldBench, *iscsi.ScsiCommand){
		"return of the volume": func(*heldBench, *iscsi.ScsiCommand) {},
		"abort":                ownRequest(iscsi.FuncAbortTask),
		"abort of the set":     ownRequest(iscsi.FuncAbortTaskSet),
		"reset of the unit":    ownRequest(iscsi.FuncLUReset),
		"reset of the target":  ownRequest(iscsi.FuncTargetWarmReset),
		"end of the session":   func(b *heldBench, _ *iscsi.ScsiCommand) { _ = b.c.nc.Close(); b.awaitHeld(0) },
		"loss of the lease":    func(b *heldBench, _ *iscsi.ScsiCommand) { b.gate.lease.Add(1); b.awaitHeld(0) },
		"fence": func(b *heldBench, _ *iscsi.ScsiCommand) {
			if err := b.srv.CutInitiator(b.t.Context(), []string{b.srv.list()[0].name}, 1); err != nil {
				b.t.Error(err)
			}
			b.c.gone()
		},
		"clear by a standby": func(b *heldBench, _ *iscsi.ScsiCommand) {
			if err := b.srv.ClearTasks(b.t.Context(), b.conf.Targets[0].LUNs[0].Volume, scsi.ASCDeviceReset); err != nil {
				b.t.Error(err)
			}
		},
		"new contents": func(b *heldBench, _ *iscsi.ScsiCommand) { // a rollback, a forced promotion or a recovery
			l := lunOf(b.t, 0)
			l.Gate = b.gate
			b.setLUNs(l)
		},
		"removal of the LUN": func(b *heldBench, _ *iscsi.ScsiCommand) {
			all := b.conf.Targets[0].LUNs
			b.setLUNs(all[1])
			b.awaitHeld(0)
			b.setLUNs(all...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newHeldBench(t, ErrStandby)
			p := b.c.sendWrite(0, 1)
			b.awaitHeld(1)
			event(b, p)
			b.wantUnwritten()
		})
	}
}

func TestALUNOfAnotherServerIsHeld(t *testing.T) {
	t.Parallel()
	b := newHeldBench(t, ErrStandby)
	b.conf.Targets[0].Elsewhere = []scsi.LUN{2}
	b.apply()
	b.c.sendWrite(2, 1)
	b.awaitHeld(1)
	b.c.silent(4 * heldInterval)
	b.conf.Targets[0].Elsewhere = nil
	b.apply()
	b.c.wantStatuses(scsi.StatusBusy)
}

func TestHeldPathCheck(t *testing.T) {
	t.Parallel()
	b := newHeldBench(t, ErrStandby)
	p := b.c.command(0, scsi.TestUnitReady(), nil, 0)
	b.c.send(p)
	b.awaitHeld(1)
	b.gate.wait.Store(nil)
	r, err := b.c.finish(p, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.want(t, "a held TEST UNIT READY", scsi.StatusCheckCondition, scsi.UnitAttention, scsi.ASCAsymmetricAccessChanged)
}

// An initiator that aborts a held command has a timeout, which must not expire again.
func TestAnImpatientInitiatorGetsAnswers(t *testing.T) {
	t.Parallel()
	b := newHeldBench(t, ErrStandby)
	p := b.c.sendWrite(0, 1)
	b.c.sendWrite(0, 1)
	b.awaitHeld(2)
	b.c.tmf(iscsi.FuncAbortTask, 0, p.ITT, p.CmdSN)
	b.c.must(&iscsi.TaskMgmtResponse{})
	b.c.limit = time.Minute
	b.c.wantStatuses(scsi.StatusBusy)
	b.c.do(0, scsi.TestUnitReady(), nil, 0).want(t, "a path check", scsi.StatusCheckCondition, scsi.NotReady, scsi.ASCStandby)
}

// slowPrimary is the reservations of a standby whose primary does not answer.
type slowPrimary struct {
	*Local
	asked, gaveUp chan struct{}
}

func (slowPrimary) Refresh(context.Context) error { return nil }

func (r slowPrimary) ClearPrimary(ctx context.Context, _ scsi.ASC) error {
	close(r.asked)
	<-ctx.Done()
	close(r.gaveUp)
	return ctx.Err()
}

func TestAResetEndsWithItsSession(t *testing.T) {
	t.Parallel()
	l, primary := lunOf(t, 0), slowPrimary{NewLocal(), make(chan struct{}), make(chan struct{})}
	l.Reservations = primary
	b := newBench(t, Options{}, l)
	b.ready(loginOpt{}).tmf(iscsi.FuncLUReset, 0, iscsi.ReservedTag, 0)
	<-primary.asked
	b.srv.ResetSessions(func(SessionInfo) bool { return true })
	select {
	case <-primary.gaveUp:
	default:
		t.Error("the reset outlives its session")
	}
}

func TestAColdResetEndsEverySession(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	sender, other := b.ready(loginOpt{}), b.ready(loginOpt{name: "iqn.2026-01.net.host:b"})
	sender.tmf(iscsi.FuncTargetColdReset, 0, iscsi.ReservedTag, 0)
	sender.must(&iscsi.TaskMgmtResponse{})
	sender.gone()
	other.gone()
}

// An initiator may still be sending the data of a command that its logout has aborted.
func TestDataOutAfterALogoutIsDiscarded(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	c := b.ready(loginOpt{})
	p := c.sendWrite(0, 2)
	var r iscsi.R2T
	c.must(&r)
	s := b.srv.list()[0]
	delay := make(chan struct{})
	go s.lost.Do(func() { delay <- struct{}{}; <-delay }) // delays the response
	<-delay
	c.send(&iscsi.LogoutRequest{Immediate: true, Reason: iscsi.LogoutSession, ITT: 0x7777, CmdSN: c.cmdSN})
	testwait.Until(t, "the write is aborted", time.Minute, func() (bool, string) { return s.info().Tasks == 0, "" })
	s.mu.Lock()
	_, discards := s.conns[0].tombs[p.ITT]
	s.mu.Unlock()
	close(delay)
	if c.must(&iscsi.LogoutResponse{}); !discards {
		t.Error("the target would reject the rest of the data")
	}
}
