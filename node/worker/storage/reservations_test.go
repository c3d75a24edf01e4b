package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap/zaptest"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	fsmpr "github.com/blockhouse-san/blockhouse/membership/fsm/pr"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
	"github.com/blockhouse-san/blockhouse/target/pr"
)

// fsmVolumes stands in for state machine 3 (storage) of the Raft log.
type fsmVolumes struct{ epoch uint64 }

func (v *fsmVolumes) Serving(string) (string, uint64, bool) { return "n1", v.epoch, true }

// copyOf holds the reservations of one volume on a primary. The real state machine acts as the
// cluster, and the test controls when its states arrive.
type copyOf struct {
	*reservations
	t      *testing.T
	clock  *env.Manual
	gate   *NodeGate
	log    *fsmpr.Machine
	vols   fsmVolumes
	mu     sync.Mutex
	index  uint64
	seq    uint64
	hold   chan struct{}                 // if set, replies wait for it
	late   bool                          // states are not pushed automatically
	fail   func() error                  // of a request, after it was decided
	acts   []pr.Result                   // what the enforcer did
	block  atomic.Pointer[chan struct{}] // the enforcer waits for it
	forgot atomic.Int32
	wg     sync.WaitGroup
}

func nexusOf(i int) pr.Nexus {
	return pr.Nexus{ID: scsi.TransportID{Name: fmt.Sprintf("iqn.h%d", i)}, Port: 1}
}

func newCopy(t *testing.T) *copyOf {
	t.Helper()
	c := &copyOf{t: t, clock: env.NewManual(env.Boot(time.Second)), log: fsmpr.New(), vols: fsmVolumes{1}}
	c.log.Bind(&c.vols)
	c.gate = NewNodeGate(c.clock, 10*time.Second)
	c.gate.Extend(c.clock.Now().Add(2*time.Second), 1)
	vg := NewVolumeGate(c.gate)
	vg.SetRole(Role{Access: Serving, Primary: true, Epoch: 1})
	ctx, cancel := context.WithCancel(t.Context())
	r := &reservations{volume: "v1", gate: vg, clock: c.clock, log: zaptest.NewLogger(t), worker: func() string {
		return "w1"
	}, over: ctx.Done()}
	c.reservations = r
	r.ask = c.request
	r.act = func(ctx context.Context, _ string, res pr.Result) error {
		if b := c.block.Load(); b != nil {
			select {
			case <-*b:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.acts = append(c.acts, res)
		return nil
	}
	r.forget = func() { c.forgot.Add(1) }
	r.wake = func() { c.wg.Go(func() { c.work(ctx) }) }
	r.start(nil, 0)
	t.Cleanup(func() { cancel(); c.wg.Wait() })
	return c
}

func (c *copyOf) work(ctx context.Context) {
	if c.due() {
		c.enforce(ctx)
	}
}

// request simulates how the control process and the leader handle a worker's request.
func (c *copyOf) request(ctx context.Context, kind string, body any) (ipc.Reply, error) {
	b := body.(ipc.ReserveRequest)
	c.mu.Lock()
	c.seq++
	seq, hold, late := c.seq, c.hold, c.late
	c.mu.Unlock()
	idx, err := c.decide(kind, seq, b)
	if err != nil {
		var fe *fsm.Error
		if errors.As(err, &fe) {
			return ipc.Reply{}, &ipc.RefusedError{Kind: kind, Code: "conflict", Text: err.Error()}
		}
		return ipc.Reply{}, err
	}
	if !late {
		c.push()
	}
	if hold != nil {
		select {
		case <-hold:
		case <-ctx.Done():
			return ipc.Reply{Seq: seq}, ctx.Err()
		}
	}
	if c.fail != nil {
		if err := c.fail(); err != nil {
			return ipc.Reply{Seq: seq}, err
		}
	}
	return ipc.Reply{Seq: seq, Index: idx}, nil
}

func (c *copyOf) decide(kind string, seq uint64, b ipc.ReserveRequest) (uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index++
	var err error
	if kind == ipc.ReserveBarrier {
		_, err = c.log.Apply(c.index, &fsmpr.Barrier{Node: "n1", Worker: "w1", Seq: seq, Volume: b.Volume, Epoch: b.Epoch})
	} else {
		_, err = c.log.Apply(c.index, &fsmpr.Change{Node: "n1", Worker: "w1", Seq: seq, Volume: b.Volume,
			Epoch: b.Epoch, Request: *b.Request, LegacySeq: b.LegacySeq})
	}
	return c.index, err
}

// push delivers the current state.
func (c *copyOf) push() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.set(c.log.State().Volumes["v1"], c.index)
}

func outOf(i, sa int, typ scsi.PRType, key, newKey uint64) pr.Request {
	return pr.Request{Kind: pr.KindOut, SA: sa, Type: typ, Nexus: nexusOf(i), Param: &scsi.PROut{Key: key, NewKey: newKey}}
}

type answer struct {
	res pr.Result
	err error
}

func (c *copyOf) start(q pr.Request) chan answer {
	out := make(chan answer, 1)
	c.wg.Go(func() {
		res, err := c.Apply(context.Background(), q)
		out <- answer{res, err}
	})
	return out
}

func (c *copyOf) good(q pr.Request) {
	c.t.Helper()
	a := c.wait(c.start(q))
	if a.err != nil || a.res.Status != scsi.StatusGood {
		c.t.Fatalf("%+v: %+v", q, a)
	}
}

func (c *copyOf) wait(out chan answer) answer {
	c.t.Helper()
	select {
	case a := <-out:
		return a
	case <-time.After(time.Minute):
		c.t.Fatal("not answered")
		return answer{}
	}
}

// silent checks that no answer comes. In a synctest bubble, the request has also gone as far as it can
// when silent returns.
func (c *copyOf) silent(out chan answer, why string) {
	c.t.Helper()
	select {
	case a := <-out:
		c.t.Fatalf("answered %s: %+v", why, a)
	case <-time.After(100 * time.Millisecond):
	}
}

// A PERSISTENT RESERVE OUT completes when the primary has applied it and its effects, not when the
// Raft log commits it (SAFETY §4 and §7).
func TestAnsweredWhenThePrimaryAppliedIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCopy(t)
		c.late = true
		out := c.start(outOf(1, scsi.SARegister, 0, 0, 7))
		c.silent(out, "before the copy here has it")
		block := make(chan struct{})
		c.block.Store(&block)
		c.push()
		if len(c.Snapshot().Registrations) != 1 {
			t.Fatal("commands are not judged by the new state")
		}
		c.silent(out, "before the trespassers were out of the backend")
		close(block)
		if a := c.wait(out); a.err != nil || a.res.Status != scsi.StatusGood {
			t.Fatalf("%+v", a)
		}
		c.late = false
		// SCSI-level rejections take the same path.
		if a := c.wait(c.start(outOf(2, scsi.SAReserve, scsi.PRWriteExclusive, 9, 0))); a.err != nil ||
			a.res.Status != scsi.StatusReservationConflict {
			t.Fatalf("%+v", a)
		}
		if a := c.wait(c.start(outOf(1, scsi.SAPreempt, scsi.PRWriteExclusive, 7, 0))); a.err != nil ||
			a.res.Sense == nil || a.res.Sense.Code != scsi.ASCInvalidFieldParam {
			t.Fatalf("%+v", a)
		}
	})
}

// A reply that arrives after the node lease has expired does not produce GOOD. The change is in
// force, but this target may no longer send a status (SAFETY §2 and §1.2).
func TestNeverGoodWithoutALease(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(c *copyOf) (release func()){
		"before the reply": func(c *copyOf) func() { c.hold = make(chan struct{}); return func() { close(c.hold) } },
		"before the state": func(c *copyOf) func() { c.late = true; return c.push },
		"before the victims ended": func(c *copyOf) func() {
			block := make(chan struct{})
			c.block.Store(&block)
			return func() { close(block) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCopy(t)
				release := prepare(c)
				out := c.start(outOf(1, scsi.SARegister, 0, 0, 7))
				c.silent(out, "too early")
				c.clock.Step(3 * time.Second)
				a := answer{}
				select {
				case a = <-out:
					release()
				case <-time.After(time.Second): // the request was not abandoned
					release()
					a = c.wait(out)
				}
				if a.err == nil {
					t.Fatalf("answered %+v", a.res)
				}
				if errors.Is(a.err, target.ErrNotReady) {
					t.Fatalf("it took effect, and is said not to have: %v", a.err)
				}
			})
		})
	}
}

// A request that never reached the control process has no effect and reports that. An abandoned
// request is voided before it can take effect later.
func TestGivenUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCopy(t)
		c.ask = func(context.Context, string, any) (ipc.Reply, error) {
			return ipc.Reply{}, fmt.Errorf("x: %w", ipc.ErrNotSent)
		}
		if a := c.wait(c.start(outOf(1, scsi.SARegister, 0, 0, 7))); !errors.Is(a.err, target.ErrNotReady) {
			t.Fatalf("%+v", a)
		}
		// The request was sent but not decided, and the control process still has it.
		var lost ipc.ReserveRequest
		c.ask = func(ctx context.Context, _ string, b any) (ipc.Reply, error) {
			lost = b.(ipc.ReserveRequest)
			c.mu.Lock()
			c.seq++
			c.mu.Unlock()
			<-ctx.Done()
			return ipc.Reply{}, ctx.Err()
		}
		out := c.start(outOf(1, scsi.SARegister, 0, 0, 7))
		c.silent(out, "without a decision")
		c.clock.Step(3 * time.Second)
		if a := c.wait(out); a.err == nil || errors.Is(a.err, target.ErrNotReady) {
			t.Fatalf("%+v", a)
		}
		c.ask = c.request
		c.cleanUp(t.Context(), &c.wg, func(pr.Nexus) bool { return true })
		if c.seq != 1 {
			t.Fatal("asked without a lease")
		}
		c.gate.Extend(c.clock.Now().Add(2*time.Second), 1)
		c.cleanUp(t.Context(), &c.wg, func(pr.Nexus) bool { return true })
		c.wg.Wait()
		if _, err := c.decide(ipc.ReserveChange, 1, lost); !errors.Is(err, fsm.ErrConflict) {
			t.Fatalf("the request that was given up: %v", err)
		}
		before := c.seq
		c.cleanUp(t.Context(), &c.wg, func(pr.Nexus) bool { return true })
		c.wg.Wait()
		if c.seq != before {
			t.Error("a doubt that has ended is settled again")
		}
		c.good(outOf(1, scsi.SARegister, 0, 0, 7))
	})
}

func TestSuperseded(t *testing.T) {
	t.Parallel()
	c := newCopy(t)
	c.vols.epoch = 2
	if a := c.wait(c.start(outOf(1, scsi.SARegister, 0, 0, 7))); !errors.Is(a.err, target.ErrNotReady) {
		t.Fatalf("%+v", a)
	}
}

// Every initiator gets its notifications even if states are skipped (SAFETY §2).
func TestEnforcedFromTheState(t *testing.T) {
	t.Parallel()
	c := newCopy(t)
	c.good(outOf(1, scsi.SARegister, 0, 0, 1))
	c.good(outOf(2, scsi.SARegister, 0, 0, 2))
	c.good(outOf(2, scsi.SAReserve, scsi.PRWriteExclusiveRegOnly, 2, 0))
	c.acts = nil
	// Three changes arrive in one state.
	for i, q := range []pr.Request{outOf(2, scsi.SARelease, scsi.PRWriteExclusiveRegOnly, 2, 0),
		outOf(1, scsi.SAPreemptAndAbort, scsi.PRWriteExclusive, 1, 2), outOf(1, scsi.SAReserve, scsi.PRWriteExclusive, 1, 0)} {
		if _, err := c.decide(ipc.ReserveChange, 100+uint64(i),
			ipc.ReserveRequest{Volume: "v1", Epoch: 1, Request: &q}); err != nil {
			t.Fatal(err)
		}
	}
	c.push()
	c.wg.Wait()
	if len(c.acts) != 1 {
		t.Fatalf("%+v", c.acts)
	}
	got := c.acts[0]
	if len(got.Notify) != 2 || got.Notify[0].Nexus != nexusOf(1) || got.Notify[0].Code != scsi.ASCReservationsReleased ||
		got.Notify[1].Nexus != nexusOf(2) || got.Notify[1].Code != scsi.ASCRegistrationsPreempted ||
		len(got.Abort) != 1 || got.Abort[0].Nexus != nexusOf(2) {
		t.Fatalf("%+v", got)
	}
	c.push() // a repeated state has no effect
	c.wg.Wait()
	if len(c.acts) != 1 || c.forgot.Load() != 0 {
		t.Fatalf("%+v, sessions reset %d times", c.acts, c.forgot.Load())
	}
	// More was skipped than the record keeps.
	c.reservations.set(&fsmpr.Volume{Seq: 5000, Horizon: 4000}, 99)
	c.wg.Wait()
	if c.forgot.Load() != 1 {
		t.Error("sessions were not reset")
	}
}

// RESERVE is released when its nexus is lost, even if the process that knew the nexus is gone.
func TestReserveEndsWithItsNexus(t *testing.T) {
	t.Parallel()
	c := newCopy(t)
	reserve := pr.Request{Kind: pr.KindReserve, Nexus: nexusOf(1)}
	loss := pr.Request{Kind: pr.KindNexusLoss, Nexus: nexusOf(1)}
	c.good(loss)
	c.good(pr.Request{Kind: pr.KindReset, Nexus: nexusOf(1)})
	c.good(pr.Request{Kind: pr.KindPurge, Names: []string{"iqn.h1"}})
	if c.index != 0 {
		t.Fatal("what changes nothing went through the log")
	}
	c.good(reserve)
	if !c.Conflicts(nexusOf(2), scsi.ConflictRead) {
		t.Fatal("not reserved")
	}
	c.cleanUp(t.Context(), &c.wg, func(pr.Nexus) bool { return true })
	c.wg.Wait()
	if c.Snapshot().Legacy == nil {
		t.Fatal("taken from a live nexus")
	}
	c.cleanUp(t.Context(), &c.wg, func(pr.Nexus) bool { return false })
	c.wg.Wait()
	if c.Snapshot().Legacy != nil {
		t.Fatal("held by nobody")
	}
	c.good(reserve)
	c.good(loss)
	if c.Snapshot().Legacy != nil {
		t.Fatal("it survived the loss of its nexus")
	}
	c.good(reserve)
	before := c.index
	c.good(pr.Request{Kind: pr.KindPurge, Names: []string{"iqn.h1"}}) // done by the state machine on Fenced
	if c.index != before {
		t.Fatal("a cut waits for the log")
	}
}

func BenchmarkConflicts(b *testing.B) {
	r := &reservations{}
	s := pr.State{Type: scsi.PRWriteExclusiveRegOnly}
	for i := range 16 {
		s.Registrations = append(s.Registrations, pr.Registration{Nexus: nexusOf(i), Key: 1})
	}
	r.start(&fsmpr.Volume{State: s}, 1)
	n := nexusOf(15)
	b.ReportAllocs()
	for b.Loop() {
		if r.Conflicts(n, scsi.ConflictWrite) {
			b.Fatal("conflict")
		}
	}
}

// TestRulesAreMissed checks that disabling a rule of SAFETY §4 makes its test fail.
func TestRulesAreMissed(t *testing.T) {
	testproc.AllRulesOn(t)
	run := testproc.Mutated(t)
	for rule, test := range map[mutation.Rule]string{
		mutation.ReserveAppliedFirst: "^TestAnsweredWhenThePrimaryAppliedIt$",
		mutation.ResetReachesPrimary: "^TestResetOnAStandbyDrainsThePrimary$",
		mutation.ReserveLeased:       "^TestNeverGoodWithoutALease$",
		mutation.ReserveNamesWorker:  "^TestStaleSessionKeepsReserve$",
	} {
		if out, err := run(string(rule), test); err == nil || !bytes.Contains(out, []byte("--- FAIL: ")) {
			t.Errorf("%s is off and nobody notices: %v\n%s", rule, err, out)
		}
	}
}
