package lvm

import (
	"bytes"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
)

// cluster starts a fake clusterd for node n2, whose leader is n1.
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

// The backing store of a deleted volume on this host is protected as long as the volume can be
// undeleted, whichever node is the leader. A volume of another host, in a group with the same name,
// does not count.
func TestDeletedVolumeIsProtected(t *testing.T) {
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
	b.refused("lvremove -y vg0/ours", 5, "deleted volume db, which can still be undeleted until")
	b.must("lvremove -y vg0/theirs")
}

// lvm2 can rename a logical volume that backs a LUN, so the protection follows the recorded UUID.
func TestRenamedVolumeIsProtected(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate vg0 DIR/disk0", "lvcreate -L 4M -n data vg0")
	id := b.must("lvs --noheadings -o lv_uuid vg0/data")
	b.must("lvrename vg0 data shop", "lvcreate -L 4M -n data vg0")
	b.cluster(map[string]any{
		api.PathVolumes: api.List[api.Volume]{Items: []api.Volume{
			{Name: "db", UUID: "id", Store: "lvm:vg0/data", Replicas: []string{"n2"}}}},
		api.PathDeleted: api.List[api.DeletedVolume]{},
	})
	if err := errors.Join(os.WriteFile(filepath.Join(b.dir, "id"+volumedir.LVSuffix), []byte(id), 0o600),
		volumedir.CreateLink(filepath.Join(b.dir, "none"), b.dir)); err != nil {
		t.Fatal(err)
	}
	b.refused("lvremove -y vg0/shop", 5, "backing store of cluster volume db")
	b.must("lvremove -y vg0/data")
}

// everywhere wraps local locks so that they pass for cluster locks.
type everywhere struct{ locks.Files }

func (everywhere) Cluster() bool { return true }

// If pvmove cannot move the data of a LUN, it prints every step of the workaround. This includes a
// shared group, for which clusterd must keep running.
func TestPVMoveUnderALUN(t *testing.T) {
	t.Parallel()
	const steps = "stop using the volume on all hosts, and note the options of its LUNs; " +
		"then run clusteradm lun delete disks 3 " +
		"clusteradm volume delete db repeat this command clusteradm volume undelete db " +
		"clusteradm lun create db --target disks --lun 3 The data is preserved;"
	for _, c := range []struct {
		shared, deleted bool
		want            string
	}{
		{false, false, "then systemctl start clusterd Or, to keep the other LUNs online: " + steps},
		{true, false, "LUN 3 of disks next: " + steps},
		{true, true, "next: retry in a few seconds"},
	} {
		b := newBench(t, 2)
		b.must("vgcreate vg0 DIR/disk0 DIR/disk1", "lvcreate -L 4M -n data vg0 DIR/disk0")
		id, locker := b.uuid("data"), everywhere{locks.Files{Dir: filepath.Join(b.dir, "lock")}}
		if c.shared {
			b.share()
		}
		l, err := locker.Lock(t.Context(), locks.Resource{Group: "vg0", Volume: id}, locks.Exclusive)
		if err != nil {
			t.Fatal(err)
		}
		there := []api.Volume{{Name: "db", Store: "lvm:vg0/data", LV: id, LUNs: []string{"disks/3"}}}
		var gone []api.DeletedVolume
		if c.deleted {
			there, gone = nil, []api.DeletedVolume{{Name: "db", Store: "lvm:vg0/data", LV: id}}
		}
		b.cluster(map[string]any{
			api.PathVolumes: api.List[api.Volume]{Items: there},
			api.PathDeleted: api.List[api.DeletedVolume]{Items: gone},
		})
		var out bytes.Buffer
		a := &App{Out: &out, Err: &out, Env: alone(b.dir, b.files), Locker: locker}
		code := a.Run(t.Context(), "pvmove", b.files[:1])
		if code != exitFailed || !strings.Contains(strings.Join(strings.Fields(out.String()), " "), c.want) {
			t.Errorf("exit %d: %s\nwant %q", code, &out, c.want)
		}
		if err := l.Unlock(0); err != nil {
			t.Fatal(err)
		}
	}
}

// Even a forced command does not take a disk that holds data of a LUN, or the last metadata copy
// that locates that data.
func TestDisksOfLUNAreProtected(t *testing.T) {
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
	const lun = "vg0/data is in use: it is the backing store of volume db, LUN 1 of disks\n  next: clusteradm "
	before := b.content()
	b.refused("pvremove -ff -y DIR/disk1", 5, lun+"lun delete disks 1")
	b.refused("pvcreate -ff -y DIR/disk1", 5, lun+"lun delete disks 1")
	b.refused("pvcreate -ff -y --devices DIR/disk0 DIR/disk1", 5, lun)
	b.refused("vgcreate -ff -y vg2 DIR/disk1", 5, "in use by volume group vg0")
	b.refused("vgextend -ff -y vg1 DIR/disk1", 5, "in use by volume group vg0")
	if b.content() != before {
		t.Fatal("a disk was changed")
	}
	b.must("vgcfgbackup -f DIR/saved vg0", "vgcfgrestore -f DIR/saved vg0") // the volume stays where it is
	label := []byte(b.content()[512:1024])
	b.put(0, 512, make([]byte, 512))
	b.unchangedBy("vgcreate -y vg2 DIR/disk0", 5, lun)
	b.put(0, 512, label)
	b.must("pvremove -ff -y DIR/disk2")
	b.refused("pvremove -ff -y DIR/disk0", 5, lun)
}

// Without clusterd, a change of a shared group fails with a hint to start it, whether or not
// clusterd has left its socket behind.
func TestSharedGroupWithoutClusterd(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate vg0 DIR/disk0")
	b.share()
	const next = "\n  next: systemctl start clusterd; if it is already running, check clusteradm status\n"
	b.refused("lvcreate -l 1 vg0", 5, "has the lock type dlm"+next)
	if err := os.Mkdir(filepath.Join(b.dir, "none"), 0o700); err != nil { // the path exists, but nothing listens
		t.Fatal(err)
	}
	b.refused("lvcreate -l 1 vg0", 5, "clusterd is not providing LVM2 locks on this host"+next)
}
