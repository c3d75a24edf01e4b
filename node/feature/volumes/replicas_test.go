package volumes

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// The replica on n1 is being replaced by one on n2, and an operator replaces it again.
func TestReplaceAReplicaThatIsBeingReplaced(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for name, c := range map[string]struct {
		n2IsLost   bool
		node, want string
	}{
		"a repeated command":    {false, "", "n2"},
		"the same node":         {false, "n2", "n2"},
		"another node":          {false, "n3", "n3"},
		"the new node was lost": {true, "", "n3"},
	} {
		clock := env.NewManual(env.Boot(time.Hour))
		h := localnodetest.Lead(t, t.TempDir(), clock)
		localnodetest.Populate(t, h.Raft, "n2", "n3")
		id := localnodetest.Volume(t, h.Raft, "n1")
		localnodetest.Must(t, h.Raft, storage.ReplicaAdd{Request: "first", UUID: id, Node: "n2", Replaces: "n1"})
		if c.n2IsLost {
			localnodetest.Must(t, h.Raft, members.Evict{Now: time.Unix(1e9, 0), Node: "n2", Incarnation: 1, BootID: "b",
				Reason: "lost"})
		}
		table := lease.NewTable(detect.Default(time.Second), clock)
		table.Lead()
		table.RecordRenewal(lease.Renewal{Node: "n3", Incarnation: 1, BootID: "b"}, 1, nil)
		m := New(feature.Deps{Base: h.Base(), Table: table,
			Lead: leader.New(t.Context(), leader.Deps{Base: h.Base(), Table: table}),
			View: func(context.Context) status.View { return status.View{} }}).Replicas

		_, vols := m.Lead.StorageNodes()
		if _, err := m.replicaAdd(t.Context(), api.Principal{}, vols[id], api.ReplicaAdd{Node: c.node, Replaces: "n1"}, false); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		_, vols = m.Lead.StorageNodes()
		if v := vols[id]; !slices.Equal(v.Config.Members(), []string{"n1", c.want}) ||
			!maps.Equal(v.Replacing, map[string]string{"n1": c.want}) {
			t.Errorf("%s: replicas %v, replacements %v, want the new replica on %s", name, v.Config.Members(), v.Replacing, c.want)
		}
	}
}
