package volumes

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func TestOnlyStuckLoadsAreProblems(t *testing.T) {
	now := time.Unix(1e9, 0)
	p := status.View{Now: now, Storage: &storage.State{Volumes: map[string]*storage.Volume{}}}
	for name, l := range map[string]*storage.Loading{
		"abandoned":   {State: storage.LoadFilling, Active: now.Add(-loadAbandonedAfter - time.Second)},
		"complete":    nil,
		"interrupted": {State: storage.LoadInterrupted, Active: now},
		"running":     {State: storage.LoadFilling, Active: now.Add(-time.Minute)},
		"sealed":      {State: storage.LoadSealed},
	} {
		p.Storage.Volumes[name] = &storage.Volume{Name: name, State: storage.Ready, Loading: l}
	}
	got := loadProblems(p)
	if len(got) != 2 || got[0].Code != api.ProblemVolumeIncomplete || got[0].Command != "clusteradm volume delete abandoned" ||
		!strings.Contains(got[1].Action, "clusteradm volume accept interrupted") {
		t.Errorf("got %+v", got)
	}
	p.Storage.Volumes["interrupted"].Identity.UUID = "original"
	if got := loadProblems(p)[1]; got.Severity != api.HealthFaulted || got.Command != "clusteradm volume accept interrupted" {
		t.Errorf("after a restore in place: got %+v", got)
	}
}
