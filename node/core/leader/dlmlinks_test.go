package leader

import (
	"bytes"
	"os"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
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
	for dead := time.Second; dead < 2*status.DLMLinkTimeout; dead += time.Second {
		clock.Step(time.Second)
		for n, peers := range unreachable {
			r := lease.Renewal{Node: n, Incarnation: 1}
			for _, p := range peers {
				r.FailedLinks = append(r.FailedLinks, lease.FailedLink{Node: p, Faulty: true, Dead: dead})
			}
			m.Table.RecordRenewal(r, h.Raft.Term(), nil)
		}
		m.evictUnlinked(t.Context(), h.Raft.Term())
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
