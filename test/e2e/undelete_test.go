package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// deletedOf returns the names of the volumes that can be undeleted.
func deletedOf(t *testing.T, n *cluster.Node) (names []string) {
	t.Helper()
	l, err := api.Get[api.List[api.DeletedVolume]](t.Context(), n.API(), api.PathDeleted)
	if err != nil {
		t.Fatal(err)
	}
	for _, v := range l.Items {
		names = append(names, v.Name)
	}
	return names
}

// TestUndelete deletes a volume with unflushed data. It then reuses the name, kills every process,
// and leaves the former primary down. The undeleted volume must have all of its data and its WWID.
// A volume that is deleted for immediate erasure must be erased.
func TestUndelete(t *testing.T) {
	t.Parallel()
	const block = 64 << 10
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	n1, n2, n3, ctx := c.Nodes[0], c.Nodes[1], c.Nodes[2], t.Context()
	iqn := c.Leader().OpenTarget(ctx, "disks")
	show := func(p *path) string {
		page := make([]byte, 255)
		if res := p.exec(scsi.InquiryVPD(scsi.VPDDeviceID, 255), nil, page); res.Err() != nil {
			t.Fatal(res.Err())
		}
		return string(lunOnly(page))
	}
	do := func(method, path string, in any) error {
		t.Helper()
		return n1.API().Do(ctx, method, path, in, nil)
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	must(do("POST", api.PathLUNs,
		api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20, Replicas: 3, Node: "n2", LUN: 1}))
	whole := func(v *api.Volume) bool { return v.State == "ready" && len(v.ISR) == 3 }
	v := waitVolume(ctx, t, c, n1.API(), "v1", "three replicas in sync", whole)
	data := bytes.Repeat([]byte("kept"), block/4)
	p := primaryPath(t, c, "v1", iqn)
	if res := p.exec(scsi.Write(0, block/512, false), data, nil); res.Err() != nil {
		t.Fatal(res.Err())
	}
	wwid := show(p)
	again := func(name, as string) error {
		return do("POST", api.PathDeleted+"/"+name+"/undelete", api.VolumeUndelete{As: as})
	}
	got := make([]byte, block)
	read := func(p *path) {
		t.Helper()
		if res := p.exec(scsi.Read(0, block/512), nil, got); res.Err() != nil || !bytes.Equal(got, data) {
			t.Errorf("it holds other bytes: %v", res.Err())
		}
	}

	// Undelete repeatedly in the same worker processes, with new data each time.
	for i := range 3 {
		must(do("DELETE", api.PathLUNs+"/"+iqn+"/1", nil))
		must(do("DELETE", api.PathVolumes+"/v1", nil))
		must(again("v1", ""))
		must(do("POST", api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "v1", LUN: 1}))
		waitVolume(ctx, t, c, n1.API(), "v1", "three replicas in sync", whole)
		p = primaryPath(t, c, "v1", iqn)
		read(p)
		data[0] = byte(i)
		must(p.exec(scsi.Write(0, block/512, false), data, nil).Err())
	}

	must(do("DELETE", api.PathLUNs+"/"+iqn+"/1", nil))
	must(do("DELETE", api.PathVolumes+"/v1", nil))
	must(do("POST", api.PathVolumes, api.VolumeCreate{Name: "v1", Size: 1 << 20}))
	if err := again("v1", ""); err == nil || api.AsError(err).Code != api.CodeExists {
		t.Errorf("two volumes of one name: %v", err)
	}
	must(do("DELETE", api.PathVolumes+"/v1", nil))
	if err := again("v1", ""); err == nil || api.AsError(err).Code != api.CodeConflict {
		t.Errorf("which of two is guessed: %v", err)
	}
	if l := deletedOf(t, n1); !slices.Equal(l, []string{"v1", "v1"}) {
		t.Errorf("volumes that can be undeleted: %v", l)
	}

	for _, n := range c.Nodes {
		n.Kill()
	}
	n1.Start()
	n3.Start()
	c.Wait("two nodes continue", 60*time.Second, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && !s.Stale && s.Quorum.Quorate, fmt.Sprint(err)
	})
	c.Wait("the volume is undeleted", 60*time.Second, func() (bool, string) {
		err := again(v.UUID, "v2")
		return err == nil, fmt.Sprint(err)
	})
	served := func(v *api.Volume) bool { return v.Health != api.HealthFaulted }
	back := waitVolume(ctx, t, c, n1.API(), "v2", "it is served", served)
	if back.UUID != v.UUID || back.Epoch <= v.Epoch {
		t.Errorf("%+v came back as %+v", v, back)
	}
	must(do("POST", api.PathLUNs, api.LUNCreate{Target: iqn, Volume: "v2", LUN: 1}))
	p = primaryPath(t, c, "v2", iqn)
	read(p)
	if s := show(p); s != wwid {
		t.Errorf("WWID %q, it was %q", s, wwid)
	}
	n2.Start()
	waitVolume(ctx, t, c, n1.API(), "v2", "three replicas again", whole)

	must(do("DELETE", api.PathLUNs+"/"+iqn+"/1", nil))
	must(do("DELETE", api.PathVolumes+"/v2?now=1", nil))
	must(do("DELETE", api.PathDeleted+"/v1", nil))
	c.Wait("every file is gone", 30*time.Second, func() (bool, string) {
		var files []string
		for _, n := range c.Nodes {
			f, err := filepath.Glob(filepath.Join(n.Dir, "data", "volumes", "*-*"))
			must(err)
			files = append(files, f...)
		}
		return len(files) == 0, strings.Join(files, " ")
	})
	if l := deletedOf(t, n1); len(l) != 0 {
		t.Errorf("volumes that can be undeleted: %v", l)
	}
}

// TestDeletedVolumesAreErasedForSpace makes a host write more than fits next to two deleted volumes. The
// older one must be erased in time, and it must still be possible to undelete the other.
func TestDeletedVolumesAreErasedForSpace(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to mount a filesystem")
	const mib = 1 << 20
	c := cluster.New(t, 1, cluster.Profile("fast"))
	n, ctx := c.Nodes[0], t.Context()
	dir := filepath.Join(n.Dir, "data", "volumes")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("none", dir, "tmpfs", 0, "size=256m"); err != nil {
		t.Fatalf("mounts are not allowed: %v", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	c.Up()
	iqn := n.OpenTarget(ctx, "disks")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	lun := func(volume string, size int64) *path {
		t.Helper()
		q := api.LUNCreate{Target: iqn, Volume: volume, Size: size, LUN: 1}
		must(n.API().Do(ctx, "POST", api.PathLUNs, q, nil))
		return newPath(t, c, n, "iqn.2026-11.test:a", iqn)
	}
	data := make([]byte, mib)
	write := func(p *path, from, to int64) {
		t.Helper()
		for i := from; i < to; i++ {
			copy(data, fmt.Sprintln("here is", i))
			if res := p.exec(scsi.Write(uint64(i*mib/512), mib/512, false), data, nil); res.Err() != nil {
				t.Fatalf("write MiB %d: %v", i, res.Err())
			}
		}
	}
	for _, v := range []string{"old", "young"} {
		p := lun(v, 40*mib)
		write(p, 0, 40)
		must(p.s.Close())
		must(n.API().Do(ctx, "DELETE", api.PathLUNs+"/"+iqn+"/1", nil, nil))
		must(n.API().Do(ctx, "DELETE", api.PathVolumes+"/"+v, nil, nil))
	}
	c.Wait("the node reports the space that it can free", time.Minute, func() (bool, string) {
		s, err := n.Status()
		if err != nil || s.Nodes[0].Space == nil {
			return false, fmt.Sprint(err)
		}
		return s.Nodes[0].Space.Deleted >= 80*mib, cluster.JSON(s.Nodes[0].Space)
	})

	// Hosts cannot use the last 16 MiB, and deleted volumes are erased slightly before that limit.
	p := lun("new", 256*mib)
	free, _, err := file.Space(dir)
	must(err)
	full := free/mib - 22
	write(p, 0, full)
	c.Wait("the oldest has gone", 30*time.Second, func() (bool, string) {
		l := deletedOf(t, n)
		left, _, err := file.Space(dir)
		return slices.Equal(l, []string{"young"}) && left > 60*mib, fmt.Sprint(l, left, err)
	})
	write(p, full, full+28)
	must(p.s.Close())
	must(n.API().Do(ctx, "DELETE", api.PathLUNs+"/"+iqn+"/1", nil, nil))

	must(n.API().Do(ctx, "POST", api.PathDeleted+"/young/undelete", api.VolumeUndelete{}, nil))
	p = lun("young", 0)
	got := make([]byte, 512)
	res := p.exec(scsi.Read(39*mib/512, 1), nil, got)
	if res.Err() != nil || !bytes.HasPrefix(got, []byte("here is 39\n")) {
		t.Errorf("%q: %v", got[:16], res.Err())
	}
}
