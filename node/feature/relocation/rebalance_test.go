package relocation

import (
	"context"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmsettings "github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A rebalance that is still running must not undo a later handover, even under a new leader.
func TestFinishedMoveIsNotRepeated(t *testing.T) {
	t.Parallel()
	h, ctx := localnodetest.Lead(t, t.TempDir(), env.Real{}), t.Context()
	localnodetest.Populate(t, h.Raft, "n2", "n3")
	for _, n := range []string{"n1", "n2", "n3"} {
		localnodetest.Must(t, h.Raft, members.ReportFormat{Node: n, Format: machines.Format})
	}
	localnodetest.Must(t, h.Raft, fsmsettings.Activate{Format: machines.Format})
	id := localnodetest.Volume(t, h.Raft, "n1")
	if _, err := policy.Rebalancing.Update(ctx, h, func(s *policy.Rebalance) error {
		*s = policy.Rebalance{State: api.RelocationRunning, Plan: "p", Moves: []api.Move{
			{UUID: id, Kind: api.MovePrimary, From: "n2", To: "n1"},
			{UUID: id, Kind: api.MoveReplica, From: "n2", To: "n3"}, // blocked, because n3 has no lease
		}}
		return nil
	}); err != nil {
		t.Fatal(err)
	}

	for _, primary := range []string{"n1", "n2"} {
		view := func(context.Context) (p status.View) {
			h.Cluster().Read(func(v machines.View) { p.Members, p.Storage = v.Members.State(), v.Storage.State() })
			c := &p.Storage.Volumes[id].Config
			c.Primary, c.ISR = primary, []string{"n1", "n2"}
			l := lease.Seen{Left: time.Second}
			l.Room.Volumes.Size, l.Volumes = 1<<30, []ipc.VolumeReport{{UUID: id, State: "serving"}}
			p.Leases = map[string]lease.Seen{"n1": l, "n2": l}
			return p
		}
		r := &relocator{Deps: feature.Deps{Base: h.Base(), View: view}}
		if err := r.advance(ctx); err != nil {
			t.Fatal(err)
		}
		if to := view(ctx).Storage.Volumes[id].Config.Preferred; to != "" {
			t.Errorf("the volume is handed from %s back to %s", primary, to)
		}
	}
}
