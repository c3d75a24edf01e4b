package drain

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

func TestRecordOfDrainedNodes(t *testing.T) {
	h, ctx, began := localnodetest.Lead(t, t.TempDir(), env.Real{}), t.Context(), time.Unix(1e9, 0)
	localnodetest.Populate(t, h.Raft)
	localnodetest.Must(t, h.Raft, members.ReportFormat{Node: "n1", Format: machines.Format})
	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
	localnodetest.Must(t, h.Raft, settings.Set{Key: drained.Name, Value: `{"removed":"2001-01-01T00:00:00Z"}`})

	if _, err := Start(ctx, h, "n9", began); err == nil || api.AsError(err).Code != api.CodeNotFound {
		t.Errorf("draining an unknown node: %v", err)
	}
	for i, want := range []bool{true, false} {
		if changed, err := Start(ctx, h, "n1", began.Add(time.Duration(i)*time.Hour)); changed != want || err != nil {
			t.Errorf("drain %d: changed %v, %v", i, changed, err)
		}
	}
	if nodes := Nodes(h); len(nodes) != 1 || !nodes["n1"].Equal(began) {
		t.Errorf("the drained nodes are %v, want n1 since its first drain", nodes)
	}
	if err := ForgetRemoved(ctx, h); err != nil {
		t.Fatal(err)
	}
	if stored, err := drained.Get(h); len(stored) != 1 || stored["n1"].IsZero() || err != nil {
		t.Errorf("the stored nodes are %v (%v), want only n1", stored, err)
	}
	if changed, err := End(ctx, h, "n1"); !changed || err != nil || len(Nodes(h)) != 0 {
		t.Errorf("undrain: changed %v, %v, drained %v", changed, err, Nodes(h))
	}
}
