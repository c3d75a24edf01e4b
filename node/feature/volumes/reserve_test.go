package volumes

import (
	"context"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A new leader must not take a member that has not renewed its lease yet for a node that is down.
func TestReserveWaitsForTheFirstReport(t *testing.T) {
	t.Parallel()
	clock := env.NewManual(env.Boot(time.Hour))
	h := localnodetest.Lead(t, t.TempDir(), clock)
	localnodetest.Populate(t, h.Raft)
	id := localnodetest.Volume(t, h.Raft, "n1")
	m := &Catalog{Deps: feature.Deps{Base: h.Base(), Table: lease.NewTable(detect.Default(2*time.Second), clock)}}
	m.Table.Lead()
	expired, cancel := context.WithCancel(t.Context())
	cancel()

	v := m.Storage().Volumes[id]
	if err := m.awaitReserve(expired, v); err == nil || api.AsError(err).Code != api.CodeTimeout {
		t.Errorf("without a report: got %v, want a timeout", err)
	}
	m.Table.RecordRenewal(lease.Renewal{Node: "n1", Incarnation: 1, Volumes: []ipc.VolumeReport{{UUID: id}}}, 1, nil)
	if err := m.awaitReserve(expired, v); err != nil {
		t.Errorf("with a report: %v", err)
	}
}
