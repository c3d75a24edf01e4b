package leader

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

// leadThreeNodes returns the leader n1 of a cluster with the simulated members n2 and n3, and its clock.
func leadThreeNodes(t *testing.T) (*Leader, *env.Manual) {
	t.Helper()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3")
	m := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(time.Second), clock)})
	m.Table.Lead()
	return m, clock
}

// A node that is stopping cleanly is not power-cycled while it proves that it holds no resources. A
// node that provides no proof is power-cycled.
func TestCleanStopIsNotPowerFenced(t *testing.T) {
	t.Parallel()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2")
	bmc := fencing.Device{Name: "bmc", Agent: "fence_ipmilan", Actions: []string{"off", "on", "reboot", "status"}}
	power := fencing.Way{Name: "power", Uses: []fencing.Use{{Device: bmc.Name}}}
	localnodetest.Must(t, h.Raft, fencing.DeviceSet{Device: bmc})
	localnodetest.Must(t, h.Raft, fencing.WaysSet{Ways: fencing.Ways{Node: "n2", Ways: []fencing.Way{power}}})
	ready := true
	m := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(time.Second), clock),
		CanFence: func() bool { return ready }})
	m.Table.Lead()

	rec, _ := m.Record("n2")
	if _, err := m.EvictStopped(t.Context(), localnode.MemberOf(&rec)); err != nil {
		t.Fatal(err)
	}
	var open drive.Leader
	attempts := func() (n int) {
		m.advanceFences(t.Context(), &open)
		h.Cluster().Read(func(v machines.View) { n = len(v.Fencing.Running()) })
		return n
	}
	for began := clock.Now(); clock.Now().Sub(began) < cleanStopTime; clock.Step(50 * time.Millisecond) {
		if attempts() > 0 {
			t.Fatalf("a fence agent was sent to it after %v", clock.Now().Sub(began))
		}
	}
	ready = false
	if attempts() > 0 {
		t.Fatal("the leader gave itself an attempt that it is not ready to execute")
	}
	ready = true
	if attempts() == 0 {
		t.Error("it proved nothing, and is not fenced")
	}
}

// A node that was stopped cleanly counts as off immediately, including for a request to give up the
// replicas that only this node had. Its lease has not expired yet, and no other node gets its locks
// before it does.
func TestStoppedNodeIsNotReportedAsRunning(t *testing.T) {
	t.Parallel()
	m, _ := leadThreeNodes(t)
	for _, n := range []string{"n2", "n3"} {
		m.Table.RecordRenewal(lease.Renewal{Node: n, Incarnation: 1, BootID: "b"}, 1, nil)
	}
	rec, _ := m.Record("n2")
	if _, err := m.EvictStopped(t.Context(), localnode.MemberOf(&rec)); err != nil {
		t.Fatal(err)
	}
	if l := m.Table.Leases(); l["n2"].Left > 0 || l["n3"].Left <= 0 {
		t.Errorf("n2 was stopped: %+v", l)
	}
	if m.Table.Ended(localnode.MemberOf(&rec), 0) {
		t.Error("its lease is over, and it was just renewed")
	}
}

func TestReadmittedNodeIsNotStopping(t *testing.T) {
	t.Parallel()
	m, clock := leadThreeNodes(t)
	now := time.Unix(1e9, 0)
	m.Drain("n2")
	m.Drain("n3")
	rec, _ := m.Record("n2")
	if _, err := m.EvictStopped(t.Context(), localnode.MemberOf(&rec)); err != nil {
		t.Fatal(err)
	}
	rec, _ = m.Record("n2")
	localnodetest.Must(t, m.Raft, fencing.Fenced{Now: now, Node: "n2", Epoch: rec.EvictEpoch,
		Evidence: fencing.Evidence{Method: fencing.Manual, Operator: "root", Reason: "it is off"}})
	localnodetest.Must(t, m.Raft, members.Admit{Now: now, Node: "n2", From: rec.Incarnation, BootID: "next"})
	if got := m.Stopping(); got["n2"] || !got["n3"] {
		t.Errorf("after the admission of n2, the stopping nodes are %v, want only n3", got)
	}
	clock.Step(DrainTime + time.Second)
	if got := m.Stopping(); len(got) > 0 {
		t.Errorf("after DrainTime, the stopping nodes are %v, want none", got)
	}
}
