package storage

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/target"
)

func TestNodeGateThroughALease(t *testing.T) {
	c := env.NewManual(0)
	g := NewNodeGate(c, 10*time.Second)
	check := func(at time.Duration, state string, write, login error) {
		t.Helper()
		c.Step(at - time.Duration(c.Now()))
		in := g.Incarnation()
		if g.State() != state {
			t.Errorf("at %v: %s, want %s", at, g.State(), state)
		}
		if err := g.Enter(in, target.OpWrite, g.Now()); !errors.Is(err, write) {
			t.Errorf("at %v: write %v, want %v", at, err, write)
		}
		if err := g.Enter(in, target.OpLogin, g.Now()); !errors.Is(err, login) {
			t.Errorf("at %v: login %v, want %v", at, err, login)
		}
	}
	check(0, "shut", target.ErrReset, target.ErrReset)
	g.Extend(env.Boot(2*time.Second), 1)
	first := g.Incarnation()
	check(time.Second, "serving", nil, nil)
	check(2*time.Second-1, "serving", nil, nil)
	check(2*time.Second, "orphaned", nil, target.ErrUnsure)
	check(12*time.Second-1, "orphaned", nil, target.ErrUnsure)
	// After a renewal within the orphan time, sessions continue.
	g.Extend(env.Boot(13*time.Second), 1)
	if g.Incarnation() != first {
		t.Fatal("a renewal in time changed the incarnation")
	}
	check(12*time.Second, "serving", nil, nil)
	// After expiry, nothing passes even before Tick. Tick reports the closing once, and a new lease
	// starts a new incarnation.
	check(23*time.Second, "shut", target.ErrReset, target.ErrReset)
	if !g.Tick() || g.Tick() {
		t.Fatal("Tick must tell once that the gate shut")
	}
	g.Extend(env.Boot(30*time.Second), 1)
	if g.Incarnation() == first {
		t.Fatal("a new lease has the old incarnation")
	}
	if err := g.Enter(first, target.OpRead, g.Now()); !errors.Is(err, target.ErrReset) {
		t.Fatalf("a command of the old lease runs under the new one: %v", err)
	}
	check(24*time.Second, "serving", nil, nil)
}

func TestLeaseEndNeverMovesBack(t *testing.T) {
	c := env.NewManual(0)
	g := NewNodeGate(c, time.Second)
	g.Extend(env.Boot(10*time.Second), 1)
	g.Extend(env.Boot(5*time.Second), 1)
	if g.LeaseEnd() != env.Boot(10*time.Second) {
		t.Fatalf("lease end %v", g.LeaseEnd())
	}
	// An expired lease does not open the gate.
	g2 := NewNodeGate(c, time.Second)
	c.Step(time.Minute)
	g2.Extend(env.Boot(10*time.Second), 1)
	if g2.State() != "shut" {
		t.Fatal("a dead lease opened the gate")
	}
}

func TestAnotherNodeIncarnationResetsSessions(t *testing.T) {
	g := NewNodeGate(env.NewManual(0), time.Second)
	g.Extend(10, 1)
	in := g.Incarnation()
	if !g.Extend(20, 2) {
		t.Fatal("no reset asked for")
	}
	if err := g.Enter(in, target.OpWrite, g.Now()); !errors.Is(err, target.ErrReset) {
		t.Fatalf("%v", err)
	}
	if g.Enter(g.Incarnation(), target.OpWrite, g.Now()) != nil {
		t.Fatal("shut under the new incarnation")
	}
}

func TestVolumeGateRoles(t *testing.T) {
	c := env.NewManual(0)
	n := NewNodeGate(c, 10*time.Second)
	g := NewVolumeGate(n)
	n.Extend(env.Boot(time.Second), 1)
	ends := env.Boot(time.Hour)
	serving := func(lease uint64) Role {
		return Role{Access: Serving, Lease: lease, Valid: func(l uint64, _ env.Boot) error {
			if l != lease || c.Now() >= ends {
				return errors.New("over")
			}
			return nil
		}}
	}
	all := []target.Op{target.OpInquire, target.OpRead, target.OpWrite, target.OpFlush, target.OpReserve,
		target.OpLogin, target.OpConfig}
	check := func(what string, want error) {
		t.Helper()
		for _, op := range all {
			w := want
			if op == target.OpInquire || acceptedOnStandby(op) {
				w = nil
			}
			in := g.Incarnation()
			err := g.Enter(in, op, g.Now())
			if !errors.Is(err, w) || w == nil && err != nil {
				t.Errorf("%s, op %d: %v, want %v", what, op, err, w)
			}
			if err == nil && g.Leave(in, op, g.Now()) != nil {
				t.Errorf("%s, op %d: no status", what, op)
			}
		}
	}
	check("no role", target.ErrStandby)
	for _, x := range []struct {
		access Access
		want   error
	}{{Standby, target.ErrStandby}, {Unavailable, target.ErrUnavailable}, {Transition, target.ErrUnsure}} {
		if g.SetRole(Role{Access: x.access}) {
			t.Fatal("sessions are reset that nothing was done for")
		}
		check(fmt.Sprintf("access %d", x.access), x.want)
	}
	var in target.Incarnation
	if g.SetRole(serving(1)) {
		t.Fatal("a session of a standby port need not begin anew when the port becomes active")
	}
	check("serving", nil)

	// If the lease is lost while a command is inside, no status is sent, even before the loss is
	// noticed.
	for _, noticed := range []bool{false, true} {
		in = g.Incarnation()
		if err := g.Enter(in, target.OpWrite, g.Now()); err != nil {
			t.Fatal(err)
		}
		ends = c.Now()
		if noticed && !g.SetRole(Role{Access: Standby}) {
			t.Fatal("losing the lease must reset sessions")
		}
		if err := g.Leave(in, target.OpWrite, g.Now()); !errors.Is(err, target.ErrReset) {
			t.Fatalf("status after the lease was lost: %v", err)
		}
		if !noticed {
			check("a lease that is over", target.ErrUnsure)
		} else if err := g.Enter(in, target.OpWrite, g.Now()); !errors.Is(err, target.ErrReset) {
			t.Fatalf("a command of the old lease: %v", err)
		}
		ends = env.Boot(time.Hour)
	}
	// A new lease of the same node counts as a different lease.
	g.SetRole(serving(2))
	if !g.SetRole(serving(3)) {
		t.Fatal("a new lease must reset sessions")
	}

	// Without a node lease, I/O continues while the other replicas confirm the volume lease.
	in = g.Incarnation()
	c.Step(2 * time.Second)
	if err := g.Enter(in, target.OpWrite, g.Now()); err != nil {
		t.Fatalf("orphaned, confirmed: %v", err)
	}
	if err := g.Leave(in, target.OpWrite, g.Now()); err != nil {
		t.Fatalf("orphaned, confirmed: %v", err)
	}
	ends = c.Now()
	if err := g.Enter(in, target.OpWrite, g.Now()); !errors.Is(err, target.ErrUnsure) {
		t.Fatalf("orphaned, not confirmed: %v", err)
	}
	if n := g.in.Load(); n != 0 {
		t.Fatalf("%d inside", n)
	}
}

// A handover resets no session. Started commands complete, and new commands are held and then
// directed to another path.
func TestVolumeGateHandover(t *testing.T) {
	n := NewNodeGate(env.NewManual(0), time.Second)
	g := NewVolumeGate(n)
	n.Extend(env.Boot(time.Second), 1)
	g.SetRole(Role{Access: Serving, Lease: 1})
	in := g.Incarnation()
	if err := g.Enter(in, target.OpWrite, g.Now()); err != nil {
		t.Fatal(err)
	}
	g.Hold(true)
	if err := g.Enter(in, target.OpWrite, g.Now()); !errors.Is(err, target.ErrUnsure) {
		t.Fatalf("a command during the handover: %v", err)
	}
	left := make(chan error, 1)
	go func() { left <- g.Leave(in, target.OpWrite, g.Now()) }()
	g.drain(t.Context(), time.Minute)
	if err := <-left; err != nil {
		t.Fatalf("what had begun gets no status: %v", err)
	}
	if g.SetRole(Role{Access: Standby}) { // the intermediate roles were missed
		t.Fatal("sessions are reset")
	}
	if err := g.Enter(in, target.OpWrite, g.Now()); !errors.Is(err, target.ErrStandby) {
		t.Fatalf("after the handover: %v", err)
	}
	// The volume returns despite a leftover hold, and then its lease expires without a handover.
	g.Hold(true)
	g.SetRole(Role{Access: Serving, Lease: 2})
	if err := g.Enter(in, target.OpWrite, g.Now()); err != nil {
		t.Fatal(err)
	}
	if g.SetRole(Role{Access: Transition, Lease: 2, Handing: true}) {
		t.Fatal("a handover that is under way resets sessions")
	}
	if err := g.Leave(in, target.OpWrite, g.Now()); err != nil {
		t.Fatal(err)
	}
	g.SetRole(Role{Access: Serving, Lease: 3})
	if !g.SetRole(Role{Access: Transition}) {
		t.Fatal("a lost lease resets nobody")
	}
}

func BenchmarkEnterLeave(b *testing.B) {
	n := NewNodeGate(env.Real{}, time.Second)
	g := NewVolumeGate(n)
	n.Extend(env.Real{}.Now().Add(time.Hour), 1)
	g.SetRole(Role{Access: Serving})
	in := g.Incarnation()
	b.ReportAllocs()
	for b.Loop() {
		if g.Enter(in, target.OpRead, g.Now()) != nil || g.Leave(in, target.OpRead, g.Now()) != nil {
			b.Fatal("shut")
		}
	}
}

func TestNextIsWhenTheStateChanges(t *testing.T) {
	c := env.NewManual(0)
	g := NewNodeGate(c, 300*time.Millisecond)
	g.Extend(env.Boot(200*time.Millisecond), 1)
	for _, want := range []time.Duration{200 * time.Millisecond, 300 * time.Millisecond, time.Second} {
		if d := g.Next(); d != want {
			t.Fatalf("at %v: next %v, want %v", time.Duration(c.Now()), d, want)
		}
		c.Step(want)
	}
}
