package volumes

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature/featuretest"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// onlyN1InSync is threeCopies after n2 and n3 have left the in-sync set together.
func onlyN1InSync(t *testing.T) (*Replicas, *storage.Volume, func(node string, r ipc.VolumeReport)) {
	t.Helper()
	m, v, says := threeCopies(t)
	v, err := httpapi.Value[storage.Volume](m.Apply(t.Context(), storage.VolumeCAS{Request: "narrow", Epoch: v.Config.Epoch,
		Config: replica.Narrow(&v.Config, "n1", []string{"n1"}), By: "n1"}))
	if err != nil {
		t.Fatal(err)
	}
	return m, &v, says
}

func TestConcurrentRemovalsLeaveOneReplica(t *testing.T) {
	t.Parallel()
	m, v, says := onlyN1InSync(t)
	says("n2", ipc.VolumeReport{Replica: &replica.State{}})
	says("n3", ipc.VolumeReport{Replica: &replica.State{}})
	if err := m.refuseNeeded(t.Context(), v, "n3"); err != nil {
		t.Fatal(err)
	}
	if _, err := m.Apply(t.Context(), storage.ReplicaRemove{Request: "other", UUID: v.Config.UUID, Node: "n2"}); err != nil {
		t.Fatal(err)
	}
	if _, err := m.removeDispensable(t.Context(), v, "n3", "a test"); err == nil || api.AsError(err).Code != api.CodeTimeout {
		t.Errorf("the removal of the last readable replica returned %v, want a request to repeat it", err)
	}
}

func TestFailingPrimaryNeedsOnlyReadableReplicas(t *testing.T) {
	t.Parallel()
	m, v, says := onlyN1InSync(t)
	says("n1", ipc.VolumeReport{State: "failed", Replica: &replica.State{Role: core.Serving, Failed: true}})
	says("n2", ipc.VolumeReport{State: "error"})
	if !m.isDispensable(v, "n2") {
		t.Error("the broken replica cannot be replaced")
	}
	says("n2", ipc.VolumeReport{Replica: &replica.State{}})
	if m.isDispensable(v, "n2") {
		t.Error("the only replica on a healthy disk can be removed")
	}
}

// A replica that is still copying the source of a clone is no substitute for a filled one, unless the source
// is available.
func TestLastFilledReplicaOfACloneStays(t *testing.T) {
	t.Parallel()
	for name, setup := range map[string]func(*testing.T) (*Replicas, *storage.Volume, func(string, ipc.VolumeReport)){
		"outdated": onlyN1InSync,
		"in sync": func(t *testing.T) (*Replicas, *storage.Volume, func(string, ipc.VolumeReport)) {
			m, v, says := threeCopies(t)
			return m, &v, says
		},
	} {
		m, v, says := setup(t)
		says("n1", ipc.VolumeReport{State: "serving", Replica: &replica.State{Role: core.Serving}})
		v.Origin, v.Filling = &storage.Origin{Volume: "lost"}, []string{"n1", "n2"}
		if m.isDispensable(v, "n3") || !m.isDispensable(v, "n2") {
			t.Errorf("%s: the filled replica must stay, and the other one must not", name)
		}
		v.Filling = []string{"n2"}
		if !m.isDispensable(v, "n3") {
			t.Errorf("%s: the replica stays although the primary is filled", name)
		}
	}
}

// The replica on the unresponsive node n3 may be removed only while the volume is known not to need
// it.
func TestAwaitedReplicaIsNotRemoved(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	waits := ipc.VolumeReport{State: "opening", Replica: &replica.State{Role: core.Suspended, Suspect: true}}
	serves := ipc.VolumeReport{State: "serving", Replica: &replica.State{Role: core.Serving}}
	for _, c := range []struct {
		name  string
		dead  []string
		said  map[string]ipc.VolumeReport
		stays bool
	}{
		{"n1 serves", nil, map[string]ipc.VolumeReport{"n1": serves}, false},
		{"n1 served until it died", []string{"n1"}, map[string]ipc.VolumeReport{"n1": serves}, true},
		{"n1 was admitted just now", nil, map[string]ipc.VolumeReport{"n1": {}, "n2": waits}, true},
		{"all are silent", nil, nil, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			m, v, says := threeCopies(t, c.dead...)
			for node, r := range c.said {
				says(node, r)
			}
			if err := m.refuseNeeded(t.Context(), &v, "n3"); (err != nil) != c.stays ||
				err != nil && api.AsError(err).Code != api.CodeRefused {
				t.Errorf("%v; want that it stays: %v", err, c.stays)
			}
		})
	}
}

func threeCopies(t *testing.T, dead ...string) (*Replicas, storage.Volume, func(node string, r ipc.VolumeReport)) {
	t.Helper()
	deps, v, says := featuretest.ThreeReplicas(t, dead...)
	return New(deps).Replicas, v, says
}
