package leader

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

// A task that never returns blocks neither the other tasks nor the end of the term. It is reported
// after it has hung for long enough.
func TestStuckTaskDoesNotBlockOthers(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	m := New(t.Context(), Deps{Base: localnode.Base{Clock: clock, Log: zap.NewNop()}})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	hung, rounds := make(chan struct{}), make(chan struct{})
	wg.Go(func() {
		m.runTask(ctx, Task{"ask the arbiter", time.Millisecond, time.Hour, func(ctx context.Context) {
			close(hung) // a concurrent second round would panic here
			<-ctx.Done()
		}}, nil)
	})
	wg.Go(func() {
		m.runTask(ctx, Task{"fence", time.Millisecond, time.Hour, func(context.Context) {
			select {
			case rounds <- struct{}{}:
			case <-ctx.Done():
			}
		}}, nil)
	})
	<-hung
	for range 10 {
		<-rounds
	}
	if l := m.stuckTasks.List(clock.Now(), stuckAfter); len(l) != 0 {
		t.Errorf("said at once: %v", l)
	}
	clock.Step(stuckAfter)
	<-rounds // a round that was in progress also took the 10 s
	<-rounds
	<-rounds
	if l := m.stuckTasks.List(clock.Now(), stuckAfter); len(l) != 1 || l[0].Name != "ask the arbiter" || l[0].For != stuckAfter {
		t.Errorf("what hangs: %v", l)
	}
	cancel()
	wg.Wait()
	if l := m.stuckTasks.List(clock.Now().Add(time.Hour), 0); len(l) != 0 {
		t.Errorf("who leads no more still hangs: %v", l)
	}
}

// The leader is paused, as in a virtual machine migration, for longer than a node may take to stop
// a lockspace. n3 has reported its stop in time, but the leader sees the report only after it
// resumes.
func TestStalledLeaderDoesNotEvictForALockspace(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3")
	m := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(3*time.Second), clock)})
	m.Table.Lead()
	in := func(n string) lockspace.Member { return lockspace.Member{Node: n, Incarnation: 1, Space: "fs"} }
	seq := func() (s uint64) {
		h.Cluster().Read(func(v machines.View) { s = v.Locks.State().Spaces["fs"].Seq })
		return s
	}
	round := func(d time.Duration) {
		clock.Step(d)
		m.Table.Tick()
		m.evictLockspaceBlockers(t.Context(), h.Raft.Term())
	}
	status := func(n string) members.Status { rec, _ := m.Record(n); return rec.Status }
	for _, n := range []string{"n1", "n3"} {
		localnodetest.Must(t, h.Raft, lockspace.Join{Member: in(n)})
	}
	localnodetest.Must(t, h.Raft, lockspace.Stopped{Member: in("n1"), Seq: seq()})
	localnodetest.Must(t, h.Raft, lockspace.Join{Member: in("n2")}) // n1 and n3 must stop
	localnodetest.Must(t, h.Raft, lockspace.Stopped{Member: in("n1"), Seq: seq()})

	const stopTime = 10 * time.Second
	round(50 * time.Millisecond)
	clock.Step(stopTime + time.Second)
	m.evictLockspaceBlockers(t.Context(), h.Raft.Term()) // before the leader has noticed its stall
	round(0)
	round(50 * time.Millisecond)
	if s := status("n3"); s != members.Member {
		t.Fatalf("n3 stopped in time and is %s", s)
	}

	// Now n3 really fails to stop the lockspace.
	for range stopTime/(50*time.Millisecond) + 2 {
		round(50 * time.Millisecond)
	}
	if s := status("n3"); s != members.Evicted {
		t.Errorf("n3 stops nothing, and is %s", s)
	}
	if s := status("n1"); s != members.Member {
		t.Errorf("n1 has stopped, and is %s", s)
	}
}

// A slow member is evicted only if a running node waits for it, and only after two lease periods.
func TestASlowMemberOfALockspace(t *testing.T) {
	in := func(n string) lockspace.Member { return lockspace.Member{Node: n, Incarnation: 1, Space: "fs"} }
	for name, c := range map[string]struct {
		n2Fails bool
		awaited fsm.Command // makes a running node wait for n3
	}{
		"a new member":     {true, lockspace.Join{Member: in("n1")}},
		"a leaving member": {false, lockspace.Leave{Member: in("n2")}},
	} {
		t.Run(name, func(t *testing.T) {
			clock := env.NewManual(env.Boot(time.Hour))
			h := localnodetest.Lead(t, t.TempDir(), clock)
			localnodetest.Populate(t, h.Raft, "n2", "n3")
			base := h.Base()
			base.Config.Lease.TTL = config.Duration(20 * time.Second)
			m := New(t.Context(), Deps{Base: base, Raft: h.Raft, Table: lease.NewTable(detect.Default(3*time.Second), clock)})
			m.Table.Lead()
			expectAfter := func(d time.Duration, want members.Status) {
				t.Helper()
				for range d / (50 * time.Millisecond) {
					clock.Step(50 * time.Millisecond)
					m.Table.Tick()
					m.evictLockspaceBlockers(t.Context(), h.Raft.Term())
				}
				if rec, _ := m.Record("n3"); rec.Status != want {
					t.Fatalf("n3 is %s after another %v, want %s", rec.Status, d, want)
				}
			}
			localnodetest.Must(t, h.Raft, lockspace.Join{Member: in("n3")})
			localnodetest.Must(t, h.Raft, lockspace.Join{Member: in("n2")})
			if c.n2Fails {
				n2, _ := m.Record("n2")
				if _, err := m.Evict(t.Context(), localnode.MemberOf(&n2), "its cable was pulled"); err != nil {
					t.Fatal(err)
				}
				expectAfter(2*time.Minute, members.Member)
			}
			localnodetest.Must(t, h.Raft, c.awaited)
			expectAfter(39*time.Second, members.Member)
			expectAfter(2*time.Second, members.Evicted)
		})
	}
}

// RunTasks returns only after a round that began after the call, and fails outside a term.
func TestRunTasksWaitsForAWholeRound(t *testing.T) {
	m := New(t.Context(), Deps{Base: localnode.Base{Clock: env.Real{}, Log: zap.NewNop()}})
	if m.RunTasks(t.Context()) {
		t.Error("the tasks ran before the first term")
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var input, output atomic.Int64
	m.startTasks(ctx, []Task{{Name: "copy", Every: time.Hour, Run: func(context.Context) {
		seen := input.Load()
		time.Sleep(time.Millisecond)
		output.Store(seen)
	}}}, &wg)
	for want := range int64(20) {
		input.Store(want)
		if ran := m.RunTasks(t.Context()); !ran || output.Load() != want {
			t.Fatalf("RunTasks returned %v when the task had seen %d, want %d", ran, output.Load(), want)
		}
	}
	cancel()
	wg.Wait()
	if m.RunTasks(t.Context()) {
		t.Error("the tasks ran after the term")
	}
}
