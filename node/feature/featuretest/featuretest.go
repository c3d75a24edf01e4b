// Package featuretest builds the dependencies of features for their unit tests.
package featuretest

import (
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
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// ThreeReplicas returns a leader that has a volume with replicas on n1 (the primary), n2 and n3. No
// worker runs on the nodes in dead. The function says delivers a node's report with a renewal of
// its lease.
func ThreeReplicas(t *testing.T, dead ...string) (m feature.Deps, v storage.Volume, says func(node string, r ipc.VolumeReport)) {
	t.Helper()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft, "n2", "n3")
	id := uuid.New()
	names, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	all := []string{"n1", "n2", "n3"}
	for _, n := range all {
		localnodetest.Must(t, h.Raft, members.ReportFormat{Node: n, Format: machines.Format})
	}
	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
	localnodetest.Must(t, h.Raft, storage.VolumeCreate{Request: "v", Volume: storage.NewVolume{Name: "v", Identity: names,
		Config: replica.Config{UUID: id.String(), Size: 1 << 20, BlockSize: 512, Epoch: 1, Lineage: "l1", Primary: "n1",
			ISR: all}}})
	for _, n := range all {
		localnodetest.Must(t, h.Raft, storage.VolumeReady{UUID: id.String(), Epoch: 1, Node: n})
	}
	for _, n := range dead {
		localnodetest.Must(t, h.Raft, storage.WorkerSet{Node: n, Incarnation: 1, Control: 1, Seq: 1})
	}

	m = feature.Deps{Base: h.Base(), Table: lease.NewTable(detect.Default(time.Second), clock)}
	m.Table.Lead()
	m.Cluster().Read(func(x machines.View) { v, _ = x.Storage.Volume(id.String()) })
	if v.State != storage.Ready {
		t.Fatalf("the volume is %s", v.State)
	}
	return m, v, func(node string, r ipc.VolumeReport) {
		r.UUID = id.String()
		m.Table.RecordRenewal(lease.Renewal{Node: node, Incarnation: 1, BootID: "b", Volumes: []ipc.VolumeReport{r}}, 1, nil)
	}
}
