package services

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// A disk counts as foreign unless its name proves that the cluster serves it (safety rule 8.7).
func TestAnExpiredLeaseFreesNoServiceOnAForeignDisk(t *testing.T) {
	t.Parallel()
	const wwid = "602424b0123456789abcdef012345678"
	for _, c := range []struct {
		kind, device string
		frees        bool
	}{
		{"fs", "/dev/disk/by-id/dm-uuid-mpath-3" + wwid, true},
		{"fs", "/dev/disk/by-id/wwn-0x" + wwid + "-part1", true},
		{"fs", "/dev/mapper/3" + wwid, true},
		{"fs", "nas:/db", true},
		{"fs", "//nas/db", true},
		{"fs", "/dev/disk/by-uuid/a602424b-0000", false},
		{"fs", "/srv/images/db.img", false},
		{"ocf:heartbeat:Filesystem", "LABEL=db", false},
		{"ocf:heartbeat:Filesystem", "-U 1234", false},
		{"ocf:site:Filesystem", "/dev/sdb", false},
	} {
		lost := &service.Owner{Node: "n2", Incarnation: 1, Seq: 1, Fenced: true}
		disk := service.Resource{Type: c.kind, Params: map[string]string{"device": c.device}}
		freed := map[string]bool{}
		for _, command := range releases(&service.State{Services: map[string]*service.Service{
			"db":  {Spec: service.Spec{Name: "db", Resources: []service.Resource{disk}}, Owner: lost},
			"web": {Spec: service.Spec{Name: "web"}, Owner: lost},
		}}, owner{"n2", 1}) {
			if release, one := command.(service.Release); one {
				freed[release.Name] = true
			} else {
				freed["db"], freed["web"] = true, true
			}
		}
		if freed["db"] != c.frees || !freed["web"] {
			t.Errorf("%s on %s: freed %v", c.kind, c.device, freed)
		}
	}
}
