package scratchvolumes

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
)

func TestCheckSpace(t *testing.T) {
	t.Parallel()
	const mib, gib = 1 << 20, 1 << 30
	id := scratch.ID{Purpose: api.ScratchDrill, UUID: "other"}
	other := &storage.Volume{Request: id.Request(), Labels: map[string]string{api.LabelScratch: "drill"},
		Config: replica.Config{UUID: id.UUID, Size: gib, ISR: []string{"n2"}}}
	for _, x := range []struct {
		name       string
		free, size int64
		volumes    map[string]*storage.Volume
		refused    bool
	}{
		{"enough space", 7 * gib, 100 * gib, nil, false},
		{"deleted volumes would be purged", 6 * gib, 100 * gib, nil, true},
		{"snapshots would be in danger", gib + 500*mib, 4 * gib, nil, true},
		{"another scratch volume will grow", 7 * gib, 100 * gib, map[string]*storage.Volume{id.UUID: other}, true},
		{"no report", 0, 0, nil, true},
	} {
		var roomy, tested lease.Seen
		roomy.Room.Volumes, tested.Room.Volumes = api.Space{Free: 90 * gib, Size: 100 * gib}, api.Space{Free: x.free, Size: x.size}
		err := checkSpace(&storage.State{Volumes: x.volumes}, map[string]lease.Seen{"n1": roomy, "n2": tested}, []string{"n1", "n2"}, gib)
		if (err != nil) != x.refused || err != nil && api.AsError(err).Code != api.CodeRefused {
			t.Errorf("%s: %v", x.name, err)
		}
	}
}
