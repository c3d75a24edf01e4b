package relocation

import (
	"context"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Removing an evacuated node must not come as a surprise to an operator who relies on undelete.
func TestEvacuationListsDeletedVolumes(t *testing.T) {
	t.Parallel()
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	view := func(context.Context) status.View {
		return status.View{Members: &members.State{Members: map[string]*members.Record{"n1": {Name: "n1"}}},
			Storage: &storage.State{Deleted: map[string]*storage.Volume{"u": {Name: "db", Kept: &storage.Kept{},
				Config: replica.Config{UUID: "u", Size: 1 << 20, Primary: "n1", ISR: []string{"n1"}}}}}}
	}
	d, err := (&relocator{Deps: feature.Deps{Base: h.Base(), View: view}}).evacuation(t.Context(), "n1")
	if err != nil || d.Size != 0 || len(d.Moves) != 1 || d.Moves[0].State != api.MoveSkipped ||
		!strings.Contains(d.Moves[0].Reason, "clusteradm volume recover u --from u") {
		t.Errorf("got %+v and %v, want a skipped move that advises volume recover", d, err)
	}
}
