package volumes

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func TestAVolumeAndItsVersionsNameTheirShares(t *testing.T) {
	const uuid = "0123abcd-0000-4000-8000-000000000001"
	services := &service.State{Services: map[string]*service.Service{"nas": {Spec: service.Spec{Name: "nas",
		Resources: []service.Resource{{Type: "fs", Name: "fs", Params: map[string]string{"volume": "files", "directory": "/srv"}}}}}}}
	services.Sharing.Shares = map[string]nasconf.Share{"scans": {Service: "nas"}, "hr": {Service: "nas"}, "other": {Service: "x"}}
	view := &storage.Source{Origin: storage.Origin{Volume: uuid, Snapshot: 7, ReadOnly: true}}
	st := &storage.State{Volumes: map[string]*storage.Volume{
		uuid:      {Name: "files"},
		"version": {Name: nasconf.SnapshotVolume(uuid, 7), Source: view},
		"view":    {Name: "files-monday", Source: view},
		"named":   {Name: nasconf.SnapshotVolume(uuid, 8)},
	}}
	for id, want := range map[string][]string{uuid: {"hr", "scans"}, "version": {"hr", "scans"}, "view": nil, "named": nil} {
		v := api.Volume{UUID: id}
		indexServices(services).describe(&v, st)
		if !slices.Equal(v.Shares, want) || slices.Equal(v.Services, []string{"nas"}) != (want != nil) {
			t.Errorf("volume %s has the shares %v and the services %v, want the shares %v", id, v.Shares, v.Services, want)
		}
		if got := status.IsInternal(st.Volumes[id]); got != (id == "version") {
			t.Errorf("volume %s: internal is %v", id, got)
		}
	}
}
