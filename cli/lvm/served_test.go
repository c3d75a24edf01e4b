package lvm

import (
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// cluster answers as clusterd of node n2 does, whose leader is n1.
func (b *bench) cluster(answers map[string]any) {
	b.t.Helper()
	run := filepath.Join(b.dir, "none")
	if err := os.MkdirAll(run, 0o700); err != nil {
		b.t.Fatal(err)
	}
	l, err := net.Listen("unix", filepath.Join(run, "clusterd.sock"))
	if err != nil {
		b.t.Fatal(err)
	}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		v := answers[r.URL.Path]
		if r.URL.Path == api.PathStatus {
			v = api.Status{Node: "n1"}
			if r.Header.Get(api.HeaderForwarded) != "" {
				v = api.Status{Node: "n2"}
			}
		}
		_ = json.NewEncoder(w).Encode(v)
	}))
	s.Listener.Close()
	s.Listener = l
	s.Start()
	b.t.Cleanup(s.Close)
}

// What a deleted volume of this host has is kept as long as it can be taken back, whichever node leads the cluster.
// What another host has in a group of the same name is its own.
func TestDeletedStays(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate vg0 DIR/disk0", "lvcreate -L 4M -n ours vg0", "lvcreate -L 4M -n theirs vg0")
	until := time.Now().Add(time.Hour)
	b.cluster(map[string]any{
		api.PathVolumes: api.List[api.Volume]{},
		api.PathDeleted: api.List[api.DeletedVolume]{Items: []api.DeletedVolume{
			{Name: "db", Store: "lvm:vg0/ours", Replicas: []string{"n2"}, Until: until},
			{Name: "web", Store: "lvm:vg0/theirs", Replicas: []string{"n1"}, Until: until},
		}},
	})
	b.refused("lvremove -y vg0/ours", 5, "deleted volume db, which can be taken back until")
	b.must("lvremove -y vg0/theirs")
}

// No force takes a disk that has data of a LUN, or the last metadata that tell where those lie.
func TestDisksOfALUNStay(t *testing.T) {
	t.Parallel()
	b := newBench(t, 4)
	b.must("pvcreate --metadatacopies 0 DIR/disk1", "vgcreate vg0 DIR/disk0 DIR/disk1 DIR/disk2",
		"lvcreate -L 4M -n data vg0 DIR/disk1", "lvcreate -L 4M -n idle vg0 DIR/disk2", "vgcreate vg1 DIR/disk3")
	b.cluster(map[string]any{
		api.PathVolumes: api.List[api.Volume]{Items: []api.Volume{
			{Name: "db", Store: "lvm:vg0/data", Replicas: []string{"n2"}, LUNs: []string{"disks/1"}},
		}},
		api.PathDeleted: api.List[api.DeletedVolume]{},
	})
	const lun = "vg0/data is in use: it has the data of volume db, LUN 1 of disks\n  next: clusteradm "
	before := b.content()
	b.refused("pvremove -ff -y DIR/disk1", 5, lun+"lun delete disks 1")
	b.refused("pvcreate -ff -y DIR/disk1", 5, lun+"lun delete disks 1")
	b.refused("pvcreate -ff -y --devices DIR/disk0 DIR/disk1", 5, lun)
	b.refused("vgcreate -ff -y vg2 DIR/disk1", 5, lun)
	b.refused("vgextend -ff -y vg1 DIR/disk1", 5, lun)
	if b.content() != before {
		t.Fatal("a disk was changed")
	}
	b.must("pvremove -ff -y DIR/disk2")
	b.refused("pvremove -ff -y DIR/disk0", 5, lun)
}
