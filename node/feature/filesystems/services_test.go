package filesystems

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func TestOverlappingMountsOfAService(t *testing.T) {
	s := newScene(t)
	s.r.Volume, s.v.Identity.NAA = "v", "6001405abc"
	for _, c := range []struct {
		params map[string]string
		want   bool
	}{
		{map[string]string{"directory": "/srv/shared", "volume": "db"}, true},
		{map[string]string{"directory": "/srv/shared/db", "volume": "db"}, true},
		{map[string]string{"directory": "/srv/", "device": "/dev/sdb"}, true},
		{map[string]string{"directory": "/srv/shared2", "volume": "db"}, false},
		{map[string]string{"directory": "/srv/shared", "volume": "shared"}, false},
		{map[string]string{"directory": "/srv/shared", "volume": "v"}, false},
		{map[string]string{"directory": "/srv/shared", "device": "/dev/mapper/36001405abc"}, false},
		{map[string]string{"directory": "/srv/shared", "device": "/dev/disk/by-uuid/" + s.r.ID.String()}, false},
		{map[string]string{"directory": "/srv/shared", "device": "/dev/mapper/mpatha", "fstype": "gfs2"}, false},
	} {
		spec := &service.Spec{Resources: []service.Resource{{Type: "fs", Name: "fs", Params: c.params}}}
		if got := s.r.overlappingMounts(s.v, spec); len(got) > 0 != c.want {
			t.Errorf("%v: the overlapping mount points are %q", c.params, got)
		}
	}
}

func TestMountPointOfAServiceIsRefused(t *testing.T) {
	db := &service.Service{Spec: service.Spec{Name: "db",
		Resources: []service.Resource{{Type: "fs", Name: "fs", Params: map[string]string{"directory": "/srv/db", "volume": "db"}}}}}
	for mount, refused := range map[string]bool{"/srv": true, "/srv/db": true, "/srv/db/a": true, "/srv/db2": false} {
		r := &record{Mount: mount}
		if err := r.refuseHosts(nil, []*service.Service{db}, []string{"n1"}); (err != nil) != refused {
			t.Errorf("%s: %v", mount, err)
		}
	}
}
