package control

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/supervisor"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Every kind of worker request is handled by exactly one feature.
func TestEveryWorkerRequestHasAHandler(t *testing.T) {
	t.Parallel()
	m := callersMember(t, callersCA(t), "n1")
	for _, r := range ipc.WorkerRequests {
		n := 0
		for _, p := range m.features.all {
			if p.WorkerRequests[r.Kind] != nil {
				n++
			}
		}
		if n != 1 {
			t.Errorf("%s: %d features handle it", r.Kind, n)
		}
	}
}

// A feature's state is sent only to storage workers, and is sent again when its state machine has
// changed.
func TestWorkersReceiveFeatureState(t *testing.T) {
	m := newSoleVoter(t, env.NewManual(env.Boot(time.Hour)), "n2")
	m.features.all = append(m.features.all, feature.Feature{Name: "secrets", Machine: fsm.Members,
		WorkerState: func(v machines.View) any { return v.Members.State().SecretsForAll }})
	before := m.stateVersion(0)
	m.must(t, members.SecretsForAll{On: true})
	if m.stateVersion(0).features == before.features {
		t.Error("the log has changed, and nobody is told")
	}

	s, err := m.workerState(new(fsmstorage.Encoder), nil, nil)
	if err != nil || string(s.Nouns["secrets"]) != "true" {
		t.Errorf("told: %s, %v", s.Nouns["secrets"], err)
	}
	for _, k := range supervisor.Kinds {
		if told := s.Only(k.Sections).Nouns != nil; told != (k.Name == ipc.Storage) {
			t.Errorf("worker %s is told: %v", k.Name, told)
		}
	}
}
