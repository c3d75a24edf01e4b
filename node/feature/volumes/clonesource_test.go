package volumes

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// partlyFilledClone returns a leader and the UUID of a clone. The clone's primary on n1 is filled, and its
// replica on n2 is still copying a snapshot on n3. No node has renewed its lease yet.
func partlyFilledClone(t *testing.T) (*Primaries, string) {
	t.Helper()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3")
	for _, node := range []string{"n1", "n2", "n3"} {
		localnodetest.Must(t, h.Raft, members.ReportFormat{Node: node, Format: machines.Format})
	}
	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
	m := feature.Deps{Base: h.Base(), Table: lease.NewTable(detect.Default(time.Second), clock)}
	m.Lead = leader.New(t.Context(), leader.Deps{Base: m.Base, Table: m.Table})
	m.Table.Lead()

	source := localnodetest.Volume(t, h.Raft, "n3")
	localnodetest.Must(t, h.Raft, storage.SnapshotCreate{Request: "s", Name: "s", Volumes: []string{source}, Purpose: storage.ForUser})
	origin := storage.Origin{Volume: source, Snapshot: m.Storage().Volumes[source].Snapshots[0].ID}
	localnodetest.Must(t, h.Raft, storage.SnapshotTaken{UUID: source, ID: origin.Snapshot,
		Cuts: map[string]storage.SnapshotCut{source: {Nodes: []string{"n3"}, Size: 1 << 20}}})

	id := uuid.New()
	identity, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := replica.Config{UUID: id.String(), Size: 1 << 20, BlockSize: 512, Epoch: 1, Lineage: "l1", Primary: "n1", ISR: []string{"n1", "n2"}}
	localnodetest.Must(t, h.Raft, storage.VolumeCreate{Request: "clone", Volume: storage.NewVolume{Name: "clone",
		Identity: identity, Config: c, Source: &storage.Source{Origin: origin, Size: c.Size}}})
	for _, node := range c.ISR {
		localnodetest.Must(t, h.Raft, storage.VolumeReady{UUID: c.UUID, Epoch: 1, Node: node})
	}
	localnodetest.Must(t, h.Raft, storage.CloneFilled{UUID: c.UUID, Node: "n1"})
	return New(m).Primaries, c.UUID
}

func TestDrainMovesAFillingCloneOnlyWithItsSource(t *testing.T) {
	t.Parallel()
	m, id := partlyFilledClone(t)
	renew := func(node string) {
		m.Table.RecordRenewal(lease.Renewal{Node: node, Incarnation: 1, BootID: "b"}, 1, nil)
	}
	// No worker completes a handover here, so the drain is canceled as soon as it has requested one.
	moves := func() bool {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer cancel()
			if _, err := m.drainNode(ctx, "n1"); err != nil && ctx.Err() == nil {
				t.Error(err)
			}
		}()
		requested := m.catalog.AwaitVolume(ctx, id, func(v *storage.Volume) bool { return v.Config.Preferred == "n2" })
		cancel()
		<-done
		return requested
	}
	renew("n1")
	renew("n2")
	if moves() {
		t.Fatal("the drain moves the clone to a replica whose source is offline")
	}
	renew("n3")
	if !moves() {
		t.Error("the drain does not move the clone although its source is online")
	}
}

func TestNewLeaderWaitsForTheSourceOfAClone(t *testing.T) {
	t.Parallel()
	m, id := partlyFilledClone(t)
	late := time.AfterFunc(20*time.Millisecond, func() {
		m.Table.RecordRenewal(lease.Renewal{Node: "n3", Incarnation: 1, BootID: "b"}, 1, nil)
	})
	defer late.Stop()
	v := m.Storage().Volumes[id]
	m.catalog.awaitSources(t.Context(), v)
	if err := m.Lead.Paths().RefuseUnreadable(v, "n2"); err != nil {
		t.Errorf("the source's node was about to renew its lease, but: %v", err)
	}
}
