package volumerecovery

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature/featuretest"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The primary is dead, and the replica on n2 may be missing writes. While n3 could take over or its
// state is unknown, its replica stays in the in-sync set. Otherwise a forced promotion of n2 would
// lose the writes that n3 has.
func TestStandAloneKeepsAHealthyReplica(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, c := range []struct {
		name  string
		third *replica.State // nil if n3 sends no report
		alone bool
	}{
		{"n3 may serve", &replica.State{Role: core.Standby}, false},
		{"n3 is silent", nil, false},
		{"n3 waits as well", &replica.State{Role: core.Suspended, Suspect: true}, true},
	} {
		m, v, says := threeCopies(t, "n1")
		says("n2", ipc.VolumeReport{Replica: &replica.State{Role: core.Suspended, Suspect: true}})
		if c.third != nil {
			says("n3", ipc.VolumeReport{Replica: c.third})
		}
		if got := m.isolateReplica(t.Context(), &v, "n2"); slices.Equal(got.Config.ISR, []string{"n2"}) != c.alone {
			t.Errorf("%s: in sync are %v", c.name, got.Config.ISR)
		}
	}
}

// quickTakeover lets the primary of each new configuration take over before the commit returns.
type quickTakeover struct {
	localnode.Host
	done func() // called after each takeover
}

func (h *quickTakeover) Apply(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	res, err := h.Host.Apply(ctx, c)
	if change, ok := c.(storage.VolumeCAS); ok && err == nil {
		next := change.Config.Clone()
		next.Epoch, next.Incarnation = next.Epoch+1, uuid.NewString()
		_, err = h.Host.Apply(ctx, storage.VolumeCAS{Request: "takeover", Epoch: change.Config.Epoch, Config: next, By: next.Primary})
		h.done()
	}
	return res, err
}

// Without the new lineage, the other replicas would be overwritten when they return.
func TestPromotionIsCommittedDespiteATakeover(t *testing.T) {
	t.Parallel()
	for wantTakeovers, dead := range [][]string{{"n2", "n3"}, {"n2"}} {
		m, v, says := threeCopies(t, dead...)
		takeovers := 0
		m.Host = &quickTakeover{m.Host, func() { takeovers++ }}
		for _, node := range []string{"n1", "n3"} {
			says(node, ipc.VolumeReport{Replica: &replica.State{Role: core.Suspended, Suspect: true}})
		}
		c := storage.VolumeForce{Request: "force", UUID: v.Config.UUID, Node: "n1", Lineage: "l2", Operator: "root",
			Reason: "the others are lost", Now: m.Clock.Wall()}
		_, err := m.promote(t.Context(), &v, &c, false)
		if got := m.Storage().Volumes[c.UUID].Config.Lineage; err != nil || got != "l2" || takeovers != wantTakeovers {
			t.Errorf("without %v: the lineage is %s after %d takeovers: %v", dead, got, takeovers, err)
		}
	}
}

// The dead replica has been given up, so the request must succeed although the others do not serve yet.
func TestSurvivorsThatStartSlowly(t *testing.T) {
	t.Parallel()
	m, v, says := threeCopies(t, "n3")
	for _, node := range []string{"n1", "n2"} {
		says(node, ipc.VolumeReport{Replica: &replica.State{Role: core.Suspended, Suspect: true}})
	}
	ctx, endWait := context.WithCancel(t.Context())
	defer endWait()
	m.Host = &quickTakeover{m.Host, func() {
		says("n1", ipc.VolumeReport{Replica: &replica.State{Role: core.Promoting}})
		endWait()
	}}
	if _, done, err := m.resumeWithSurvivors(ctx, &v, "n1", nil); err != nil || !strings.Contains(done, "only n3 are lost") {
		t.Errorf("the outcome is %q: %v", done, err)
	}
}

func threeCopies(t *testing.T, dead ...string) (*Recovery, storage.Volume, func(node string, r ipc.VolumeReport)) {
	t.Helper()
	deps, v, says := featuretest.ThreeReplicas(t, dead...)
	return New(deps, volumes.New(deps), nil), v, says
}
