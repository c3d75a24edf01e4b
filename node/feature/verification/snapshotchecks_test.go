package verification

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A new leader has no report on a replica's snapshots at first, and then one about earlier comparisons.
func TestVerifyWaitsForItsOwnSnapshotCheck(t *testing.T) {
	t.Parallel()
	clock := &localnodetest.SkippingClock{Manual: env.NewManual(env.Boot(time.Hour))}
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft)
	localnodetest.Must(t, h.Raft, members.ReportFormat{Node: "n1", Format: machines.Format})
	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
	id := localnodetest.Volume(t, h.Raft, "n1")
	deps := feature.Deps{Base: h.Base(), Table: lease.NewTable(detect.Default(2*time.Second), clock)}
	m := New(deps, volumes.New(deps))
	localnodetest.Must(t, h.Raft, storage.SnapshotCreate{Request: "s", Name: "s", Volumes: []string{id}, Purpose: storage.ForUser})
	localnodetest.Must(t, h.Raft, storage.SnapshotTaken{UUID: id, ID: m.Storage().Volumes[id].Snapshots[0].ID,
		Cuts: map[string]storage.SnapshotCut{id: {Nodes: []string{"n1"}, Size: 1 << 20}}})
	m.Table.Lead()

	reports, sent := []*ipc.SnapshotReport{nil, {ScrubRequests: 3}, nil, {ScrubRequests: 3}, {ScrubRequests: 4}}, 0
	clock.Tick = func() {
		if sent == len(reports) {
			t.Fatal("the leader still waits after the replica has reported the request")
		}
		m.Table.RecordRenewal(lease.Renewal{Node: "n1", Incarnation: 1, Seq: uint64(sent + 1),
			Volumes: []ipc.VolumeReport{{UUID: id, Snapshots: reports[sent]}}}, 1, nil)
		sent++
	}
	v := m.Storage().Volumes[id]
	before, err := m.snapshotCheckCounts(t.Context(), v, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.awaitSnapshotChecks(t.Context(), v, before, nil); err != nil || sent != len(reports) {
		t.Errorf("the wait ended after %d of %d reports: %v", sent, len(reports), err)
	}

	earlier := v.Clone()
	earlier.Config.ISR = []string{"n1", "n2"}
	for loser, wantConflict := range map[string]bool{"": true, "n2": false} {
		_, beforeStart := m.snapshotCheckCounts(t.Context(), &earlier, []string{loser})
		for _, err := range []error{beforeStart, m.awaitSnapshotChecks(t.Context(), &earlier, before, []string{loser})} {
			if (err != nil) != wantConflict || err != nil && api.AsError(err).Code != api.CodeConflict {
				t.Errorf("n2 has fallen out of sync, and the loser is %q: %v", loser, err)
			}
		}
	}
}
