package status

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

func TestWriteLossIsAdviceForExportedVolumes(t *testing.T) {
	t.Parallel()
	var got problems
	got.addWriteLoss(&storage.Volume{Name: "intact"}, true)
	got.addWriteLoss(&storage.Volume{Name: "unused", WriteLoss: &storage.WriteLoss{}}, false)
	got.addWriteLoss(&storage.Volume{Name: "db", WriteLoss: &storage.WriteLoss{}}, true)
	if len(got) != 1 || got[0].Name != "db" || got[0].Severity != api.HealthOK {
		t.Errorf("%+v", got)
	}
}

func TestAFullSystemDiskIsNotBlamedOnVolumes(t *testing.T) {
	t.Parallel()
	full := api.Space{Size: 10 << 30}
	for volumes, want := range map[api.Space]string{full: "clusteradm volume list", {Size: 1 << 40, Free: 1 << 39}: "clusteradm node capacity"} {
		if got := diskSpaceProblems(lease.DiskSpace{Data: full, Volumes: volumes}, "n1"); len(got) != 1 || got[0].Command != want {
			t.Errorf("with the volumes on %+v: %+v", volumes, got)
		}
	}
}
