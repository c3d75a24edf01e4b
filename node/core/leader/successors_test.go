package leader

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func TestImpairedNodesAreUnfitToLead(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3", "n4", "n5")
	m := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(2*time.Second), clock),
		Sight: func(node string, _ uint64) *api.QuorumDisk {
			if node == "n4" {
				return &api.QuorumDisk{MinScore: 1}
			}
			return nil
		}})
	m.Table.Lead()
	renewals := []lease.Renewal{{Node: "n1", Unreached: []lease.Unreached{{Port: lease.Port{Node: "n2", What: "api"}}}},
		{Node: "n2"}, {Node: "n3"}, {Node: "n4"}, {Node: "n5"}}
	renewals[2].Reports.Add(status.FindingsFeature, []status.Finding{{Kind: status.FailingDataDir, Node: "n3"}})
	for _, r := range renewals {
		r.Incarnation = 1
		m.Table.RecordRenewal(r, h.Raft.Term(), nil)
	}
	for node, want := range map[string]bool{"n2": true, "n3": true, "n4": true, "n5": false} {
		if m.unfit(node, 1) != want {
			t.Errorf("%s: unfit is not %v", node, want)
		}
	}

	// n5 loses the cable of its DLM.
	report := func(node, peer string) {
		m.Table.RecordRenewal(lease.Renewal{Node: node, Incarnation: 1,
			FailedLinks: []lease.FailedLink{{Node: peer, Dead: time.Minute, NoCarrier: node == "n5"}}}, h.Raft.Term(), nil)
	}
	for _, n := range []string{"n2", "n5"} {
		localnodetest.Must(t, h.Raft, lockspace.Join{Member: lockspace.Member{Node: n, Incarnation: 1, Space: "fs"}})
	}
	report("n5", "n2")
	if !m.unfit("n5", 1) {
		t.Error("n5 is fit before the other end of its link has reported")
	}
	clock.Step(m.Config.Times().TTL)
	m.Table.RecordRenewal(lease.Renewal{Node: "n1", Incarnation: 1}, h.Raft.Term(), nil)
	report("n5", "n2")
	report("n2", "n5")
	if !m.unfit("n5", 1) || m.unfit("n2", 1) {
		t.Error("n5 must be unfit, and n2 fit")
	}
}
