package leader

import (
	"crypto/rand"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
)

// A restore lists every replica as in sync until the replicas have been compared. If the backup was
// taken during a move, the replica that was to be replaced may have the only current data.
func TestRestoreKeepsAReplicaThatWasBeingReplaced(t *testing.T) {
	t.Parallel()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3")
	id := uuid.New()
	names, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := replica.Config{UUID: id.String(), Size: 1 << 20, BlockSize: 512, Epoch: 1, Lineage: "l1", Primary: "n1",
		ISR: []string{"n1", "n2"}}
	localnodetest.Must(t, h.Raft, storage.VolumeCreate{Request: "v", Volume: storage.NewVolume{Name: "v", Identity: names, Config: c}})
	for _, n := range c.ISR {
		localnodetest.Must(t, h.Raft, storage.VolumeReady{UUID: c.UUID, Epoch: 1, Node: n})
	}
	localnodetest.Must(t, h.Raft, storage.ReplicaAdd{Request: "move", UUID: c.UUID, Node: "n3", Replaces: "n2"})
	h.Cluster().Read(func(v machines.View) { v.Storage.Resume() })

	ld := New(t.Context(), Deps{Base: h.Base(), Table: lease.NewTable(detect.Default(time.Second), clock)})
	ld.Table.Lead()
	ld.maintainVolumes(t.Context(), &volumeMaintenance{})
	if _, vols := ld.StorageNodes(); !slices.Contains(vols[c.UUID].Config.Members(), "n2") {
		t.Errorf("the replica on n2 is being erased: %+v", vols[c.UUID])
	}
}
