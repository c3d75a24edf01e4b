package volumes

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

func TestTenantsCloneOnlyTheirOwnVolumes(t *testing.T) {
	s := &storage.State{Volumes: map[string]*storage.Volume{}}
	for name, owner := range map[string]string{"a.v": "a", "b.v": "b", "v": ""} {
		s.Volumes["id-"+name] = &storage.Volume{Name: name, Owner: owner, Request: name, State: storage.Ready,
			Config:    replica.Config{UUID: "id-" + name, Size: 8192, BlockSize: 512, ISR: []string{"n1"}},
			Snapshots: []storage.Snapshot{{ID: 1, Name: "s", State: storage.SnapshotReady, Size: 4096}}}
	}
	for _, volume := range []string{"a.v", "b.v", "id-b.v", "v"} {
		for snapshot, size := range map[string]int64{"": 8192, "s": 4096} {
			c := creation{who: api.Principal{Kind: api.KindTenant, Tenant: "a"}, VolumeCreate: api.VolumeCreate{
				Name: "a.new", RequestID: "new", Source: &api.VolumeSource{Volume: volume, Snapshot: snapshot}}}
			err := c.prepareSource(s)
			if volume == "a.v" && (err != nil || c.Size != size) ||
				volume != "a.v" && (err == nil || api.AsError(err).Code != api.CodeNotFound) {
				t.Errorf("%s@%s: size %d, error %v", volume, snapshot, c.Size, err)
			}
		}
	}
}

func TestClonePrefersHoldersThatHaveSpace(t *testing.T) {
	spots := []placement.StorageNode{{Node: "n1", Online: true, Space: 900}, {Node: "n2", Online: true, Space: 10},
		{Node: "n3", Online: true, Space: 200}}
	c := creation{near: []string{"n2", "n3"}, source: &storage.Source{Size: 100}}
	if got := c.preferredNodes(spots, 2); !slices.Equal(got, []string{"n3"}) {
		t.Errorf("got %v, want n3", got)
	}
}
