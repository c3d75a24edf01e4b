package lease

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Once an eviction is decided, its victim gets no lease. A node that has renewed since the last
// check of the leases is not condemned.
func TestNoLeaseDuringEviction(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	cfg := detect.Default(time.Second)
	tb := NewTable(cfg, clock)
	tb.Lead()
	n1 := detect.Member{Node: "n1", Incarnation: 1, BootID: "b"}
	r := Renewal{Node: "n1", Incarnation: 1, BootID: "b"}
	silence := func() {
		t.Helper()
		for range 2 * cfg.TTL / cfg.Tick {
			clock.Step(cfg.Tick)
			tb.Tick()
			tb.CheckLeases("n0", []detect.Member{n1})
		}
		if l := tb.Lost(); len(l) != 1 || l[0].Node != "n1" {
			t.Fatalf("accused: %v", l)
		}
	}
	granted := func() bool { _, ok := tb.RecordRenewal(r, 1, nil); return ok }

	silence()
	if !granted() || tb.BeginEviction(n1) {
		t.Fatal("condemned although it has renewed")
	}
	silence()
	if tb.RecordArrival(r); tb.BeginEviction(n1) {
		t.Fatal("condemned while its request waits for us")
	}
	silence()
	clock.Step(time.Minute)
	if tb.BeginEviction(n1) {
		t.Fatal("condemned by a leader that stood still just now")
	}
	tb.Tick()
	silence()
	if !tb.BeginEviction(n1) || granted() {
		t.Fatal("it gets a lease while it is evicted")
	}
	if tb.EndEviction(n1); !granted() {
		t.Fatal("the eviction failed, and it gets no lease any more")
	}
}

// A node that has rebooted reports no volumes at first. A leader in its second term must not look
// them up in the index of its first term.
func TestNewTermForgetsTheReportIndex(t *testing.T) {
	tb := NewTable(detect.Default(time.Second), env.NewManual(env.Boot(time.Hour)))
	tb.Lead()
	tb.RecordRenewal(Renewal{Node: "n1", Incarnation: 1, Volumes: []ipc.VolumeReport{{UUID: "v"}}}, 1, nil)
	if tb.Leases()["n1"].Report("v") == nil {
		t.Fatal("the report is missing")
	}
	tb.Lead()
	tb.RecordRenewal(Renewal{Node: "n1", Incarnation: 2}, 2, nil)
	if r := tb.Leases()["n1"].Report("v"); r != nil {
		t.Errorf("a node without volumes has the report %+v", r)
	}
}

// The format of a node's last granted renewal is outdated once the node was refused as too old.
func TestForgetFormat(t *testing.T) {
	tb := NewTable(detect.Default(time.Second), env.NewManual(env.Boot(time.Hour)))
	tb.Lead()
	member := &members.Record{Name: "n1", Incarnation: 1, Status: members.Member}
	for range 2 {
		tb.RecordRenewal(Renewal{Node: "n1", Incarnation: 1, Format: 5}, 1, nil)
		if got := tb.Format(member); got != 5 {
			t.Fatalf("the format after a renewal is %d, want 5", got)
		}
		tb.ForgetFormat("n1")
		if got := tb.Format(member); got != 0 {
			t.Fatalf("the forgotten format is %d, want 0", got)
		}
	}
}
