package volumerecovery

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
)

// The original was offline during its restore in place, so both labels have the same WWID.
func TestOnlyTheNewerLabelKeepsAnIdentity(t *testing.T) {
	t.Parallel()
	lost := func(id string, identity storage.Identity, revision uint64) Lost {
		return Lost{LostVolume: api.LostVolume{UUID: id},
			Newest: savefile.Stray{Label: storage.Label{Identity: identity, State: &storage.LabelState{Revision: revision}}}}
	}
	taken := storage.Identity{NAA: "6a", UUID: "old"}
	old, restored, unlabeled := lost("old", storage.Identity{NAA: "6a"}, 5), lost("new", taken, 9), lost("old", storage.Identity{}, 0)
	both, empty := []Lost{old, restored}, &storage.State{}
	recorded := &storage.State{Volumes: map[string]*storage.Volume{"new": {Name: "db", Identity: taken}}}
	for i, c := range [][2]string{
		{identityRival(empty, &old, both), "new"}, {identityRival(empty, &restored, both), ""}, {identityRival(empty, &old, nil), ""},
		{identityRival(recorded, &old, nil), "db"}, {identityRival(recorded, &unlabeled, nil), "db"},
	} {
		if c[0] != c[1] {
			t.Errorf("case %d: the rival is %q, want %q", i, c[0], c[1])
		}
	}
}
