package leader

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// TestEvictsStalledNodes checks SAFETY §2.21.
func TestEvictsStalledNodes(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "stalled", "slow", "sole", "silent", "idle")
	localnodetest.Volume(t, h.Raft, "sole")
	ld := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(2*time.Second), clock)})
	renew := func(node string, applied uint64) { ld.NoteProgress(lease.Renewal{Node: node, BootID: "b", Applied: applied}) }
	start := h.Cluster().Index()
	for range 5 {
		localnodetest.Must(t, h.Raft, members.SecretsForAll{On: true})
	}

	renew("silent", start) // its lease decides about a node that sends nothing
	const rounds = 4
	for round := range uint64(rounds + 1) {
		renew("stalled", start)
		renew("sole", start)
		renew("slow", start+round)
		renew("idle", h.Cluster().Index())
		ld.evictStalled(t.Context(), h.Raft.Term())
		for _, node := range []string{"stalled", "slow", "sole", "silent", "idle"} {
			rec, _ := ld.Record(node)
			if want := node == "stalled" && round == rounds; rec.Active() == want || ld.StillStalled(node, "b") != want {
				t.Fatalf("round %d: %s has the status %s, and StillStalled is %v", round, node, rec.Status, ld.StillStalled(node, "b"))
			}
		}
		clock.Step(status.StallTimeout / rounds)
	}

	renew("stalled", start)
	if !ld.StillStalled("stalled", "b") || !ld.NodeHealth()["stalled"].Stalled {
		t.Error("the stall has ended although the node has applied nothing")
	}
	if ld.StillStalled("stalled", "another boot") {
		t.Error("the stall applies to another boot")
	}
	renew("stalled", start+1)
	if ld.StillStalled("stalled", "b") || ld.NodeHealth()["stalled"].Stalled {
		t.Error("the stall continues although the node has applied an entry")
	}
}
