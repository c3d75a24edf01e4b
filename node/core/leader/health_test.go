package leader

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

// A node that applies entries, however late, is never behind for long. A node that cannot persist
// entries is behind. In an idle cluster no node is behind.
func TestLaggingNodes(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3", "n4")
	ld := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft})
	start := h.Cluster().Index()
	for range 100 { // 20 s
		clock.Step(200 * time.Millisecond)
		localnodetest.Must(t, h.Raft, members.SecretsForAll{On: true})
		workers := map[string]api.Worker{"storage": {State: "serving"}, "locks": {State: "shut"}}
		ld.Watch(lease.Renewal{Node: "n2", Applied: h.Cluster().Index() - 1, Workers: workers})
		ld.Watch(lease.Renewal{Node: "n3", Applied: start, Workers: workers})
	}
	ills := ld.NodeHealth()
	if ills["n2"].Behind != 0 || ills["n3"].Behind < 19*time.Second {
		t.Errorf("behind: %+v", ills)
	}
	if w := ills["n2"].Workers; len(w) != 1 || w[0].Name != "locks" || w[0].Why != "shut" {
		t.Errorf("workers: %+v", w)
	}
	ld.resetHealth()
	for range 100 {
		clock.Step(200 * time.Millisecond)
		ld.Watch(lease.Renewal{Node: "n3", Applied: start})
	}
	if ills := ld.NodeHealth(); ills["n3"].Behind < 19*time.Second {
		t.Errorf("behind, and nothing new is committed: %+v", ills)
	}
}
