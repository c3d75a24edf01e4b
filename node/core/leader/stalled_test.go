package leader

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// TestEvictsStalledNodes checks SAFETY §2.21.
func TestEvictsStalledNodes(t *testing.T) {
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	nodes := []string{"stalled", "slow", "sole", "foreign", "silent", "idle"}
	localnodetest.Populate(t, h.Raft, nodes...)
	localnodetest.Volume(t, h.Raft, "sole")
	localnodetest.Must(t, h.Raft, settings.Set{Key: fencing.BeyondKey("foreign"), Value: fencing.BeyondValue(1, "filesystem data")})
	ld := New(t.Context(), Deps{Base: h.Base(), Raft: h.Raft, Table: lease.NewTable(detect.Default(2*time.Second), clock)})
	renew := func(node string, applied uint64) {
		ld.NoteProgress(lease.Renewal{Node: node, BootID: "b", Applied: applied})
	}
	start := h.Cluster().Index()
	for range 5 {
		localnodetest.Must(t, h.Raft, members.SecretsForAll{On: true})
	}

	renew("silent", start) // its lease decides about a node that sends nothing
	const rounds = 4
	for round := range uint64(rounds + 1) {
		renew("stalled", start)
		renew("sole", start)
		renew("foreign", start)
		renew("slow", start+round)
		renew("idle", h.Cluster().Index())
		ld.evictStalled(t.Context(), h.Raft.Term())
		for _, node := range nodes {
			rec, _ := ld.Record(node)
			if want := node == "stalled" && round == rounds; rec.Active() == want || ld.StillStalled(node, "b") != want {
				t.Fatalf("round %d: %s has the status %s, and StillStalled is %v", round, node, rec.Status, ld.StillStalled(node, "b"))
			}
		}
		clock.Step(status.StallTimeout / rounds)
	}

	renew("stalled", start-1) // after a restart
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

func TestVolumeNeedsItsNode(t *testing.T) {
	t.Parallel()
	attached := []storage.DiskHost{{Name: "n1"}}
	for name, c := range map[string]struct {
		volume    storage.Volume
		ofService bool
		want      bool
	}{
		"another replica":     {volume: storage.Volume{Config: replica.Config{ISR: []string{"n1", "n2"}}}},
		"the minimum of two":  {volume: storage.Volume{Config: replica.Config{ISR: []string{"n1", "n2"}, MinInSync: 2}}, want: true},
		"an attached disk":    {volume: storage.Volume{Disk: &storage.Disk{Hosts: attached}}, want: true},
		"the disk of GFS2":    {volume: storage.Volume{Disk: &storage.Disk{Hosts: attached, GFS2: true}}},
		"a disk of a service": {volume: storage.Volume{Disk: &storage.Disk{Hosts: attached}}, ofService: true},
	} {
		c.volume.State = storage.Ready
		if got := volumeNeeds(&c.volume, "n1", len(c.volume.Config.ISR)-1, c.ofService); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
