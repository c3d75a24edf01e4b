package leader

import (
	"bytes"
	"os"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// n2 and n4 lose their first network and keep their leases. Only n2 shares a kernel lockspace.
func TestADeadDLMLinkEvictsItsNode(t *testing.T) {
	if os.Getenv(testproc.MutationEnv) == "" {
		t.Run("without the rule", func(t *testing.T) {
			out, err := testproc.Mutated(t)(string(mutation.DeadDLMLinkFences), "^TestADeadDLMLinkEvictsItsNode$")
			if err == nil || !bytes.Contains(out, []byte("the lockspace hangs")) {
				t.Errorf("the test does not detect the missing rule: %v\n%s", err, out)
			}
		})
	}

	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3", "n4")
	m := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(2*time.Second), clock)})
	m.Table.Lead()
	for _, n := range []string{"n2", "n3"} {
		localnodetest.Must(t, h.Raft, lockspace.Join{Member: lockspace.Member{Node: n, Incarnation: 1, Space: "fs"}})
	}
	active := func(node string) bool {
		rec, _ := m.Record(node)
		return rec.Active()
	}
	unreachable := map[string][]string{"n1": {"n2", "n4"}, "n2": {"n1", "n3", "n4"}, "n3": {"n2", "n4"}, "n4": {"n1", "n2", "n3"}}
	var watch linkWatch
	for dead := time.Second; dead < 2*status.DLMLinkTimeout; dead += time.Second {
		clock.Step(time.Second)
		for n, peers := range unreachable {
			r := lease.Renewal{Node: n, Incarnation: 1}
			for _, p := range peers {
				r.FailedLinks = append(r.FailedLinks, lease.FailedLink{Node: p, Faulty: true, Dead: dead})
			}
			m.Table.RecordRenewal(r, h.Raft.Term(), nil)
		}
		m.evictUnlinked(t.Context(), h.Raft.Term(), &watch)
		if dead < status.DLMLinkTimeout && !active("n2") {
			t.Fatalf("n2 was evicted after %v", dead)
		}
	}
	if active("n2") {
		t.Error("n2 is still a member, so the lockspace hangs")
	}
	if !active("n1") || !active("n3") || !active("n4") {
		t.Error("a node was evicted that blocks no lockspace")
	}
	if m.UnreachableMember("n4", "fs") != "n3" || m.UnreachableMember("n1", "fs") != "" {
		t.Error("n1 must be able to join the lockspace, and n4 must not")
	}
}

// The first switch returns, and the port of n4 needs a few seconds longer than the others.
func TestAReturningSwitchEvictsNoNode(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3", "n4")
	m := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(2*time.Second), clock)})
	m.Table.Lead()
	nodes := []string{"n1", "n2", "n3", "n4"}
	for _, n := range nodes {
		localnodetest.Must(t, h.Raft, lockspace.Join{Member: lockspace.Member{Node: n, Incarnation: 1, Space: "fs"}})
	}
	var watch linkWatch
	const returns = 25 * time.Second
	for dead := time.Second; dead <= returns+status.DLMLinkTimeout; dead += time.Second {
		clock.Step(time.Second)
		for _, n := range nodes {
			r := lease.Renewal{Node: n, Incarnation: 1}
			for _, p := range nodes {
				// The only voter has no carrier, so the evictions would cost the quorum until the switch returns.
				if p != n && (dead <= returns || n == "n4" || p == "n4") {
					r.FailedLinks = append(r.FailedLinks, lease.FailedLink{Node: p, Dead: dead, NoCarrier: n == "n1" && dead <= returns})
				}
			}
			m.Table.RecordRenewal(r, h.Raft.Term(), nil)
		}
		m.evictUnlinked(t.Context(), h.Raft.Term(), &watch)
		if rec, _ := m.Record("n4"); rec.Active() != (dead < returns+status.DLMLinkTimeout) {
			t.Fatalf("n4 has the status %s, %v after the switch returned", rec.Status, dead-returns)
		}
	}
}

// A switch that returns just before the timeout also leaves a dead link for a moment.
func TestChangingLinksDelayEvictions(t *testing.T) {
	var w linkWatch
	now, half := env.Boot(time.Hour), status.DLMLinkTimeout/2
	two, one := []status.DLMVictim{{Node: "n3", Peers: []string{"n1", "n2"}}}, []status.DLMVictim{{Node: "n3", Peers: []string{"n1"}}}
	if w.settled(two, true, now) || !w.settled(two, true, now.Add(half)) ||
		w.settled(one, true, now.Add(half)) || !w.settled(one, true, now.Add(2*half)) {
		t.Error("the links must settle half a timeout after each change")
	}
}
