package volumerecovery

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

func TestUndoneRestoreInPlaceIsReported(t *testing.T) {
	p := status.View{Storage: &storage.State{Volumes: map[string]*storage.Volume{"original": {Name: "db"}}}}
	var r Recovery
	r.unrecorded.Store(new(lostVolumes(map[string]map[string]savefile.Stray{"n1": {
		"restored": {Label: storage.Label{Identity: storage.Identity{UUID: "original"}}}, "unrelated": {Metadata: recovery.Metadata{Error: "unreadable"}}}})))
	if got := r.unrecordedProblems(p); len(got) != 1 || got[0].Command != "clusteradm volume recover db --from restored --as NAME" {
		t.Errorf("got %+v", got)
	}
	p.Storage.Volumes["restored"] = &storage.Volume{Name: "adopted"}
	if got := r.unrecordedProblems(p); len(got) > 0 {
		t.Errorf("after the adoption: got %+v", got)
	}
}
