package hostdisk

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountdir"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
)

func TestInvalidAttachRequests(t *testing.T) {
	t.Parallel()
	h := &Host{}
	for _, w := range []Wish{{}, {Volume: "../x"}, {Volume: ".x"}, {Volume: "v", Mkfs: "gfs2"},
		{Volume: "v", Mkfs: "ext4", Shared: true},
		{Volume: "v", Mount: "srv"}, {Volume: "v", Mount: "/"}} {
		if err := h.check(&w); api.AsError(err).Code != api.CodeUsage {
			t.Errorf("%+v: %v", w, err)
		}
	}
}

// renewed is a Cluster that returns the same WWID for every volume name, and records detaches.
type renewed struct {
	wwid string
	gave []string
}

func (r *renewed) Attach(_ context.Context, q api.DiskAttach) (api.DiskGrant, error) {
	return api.DiskGrant{Volume: q.Volume, WWID: r.wwid}, nil
}

func (r *renewed) Detach(_ context.Context, volume string) error {
	r.gave = append(r.gave, volume)
	return nil
}

// A host that was down while its volume was deleted does not attach a new volume of the same name
// at boot.
func TestDifferentVolumeWithSameName(t *testing.T) {
	t.Parallel()
	c, ask := &renewed{wwid: "3new"}, api.DiskAttach{Volume: "db"}
	for _, wwid := range []string{"", "3new"} {
		if g, err := requestGrant(t.Context(), c, ask, wwid, ""); err != nil || g.Volume != "db" || len(c.gave) > 0 {
			t.Errorf("%q: %+v, %v, gave back %v", wwid, g, err, c.gave)
		}
	}
	if _, err := requestGrant(t.Context(), c, ask, "3old", "3new"); err != nil || len(c.gave) > 0 {
		t.Errorf("it has the new one: %v, gave back %v", err, c.gave)
	}
	if g, err := requestGrant(t.Context(), c, ask, "3old", ""); api.AsError(err).Code != api.CodeRefused || g.Volume != "" ||
		len(c.gave) != 1 {
		t.Errorf("%+v, %v, gave back %v", g, err, c.gave)
	}
}

// The kernel reports mount points with symbolic links resolved, so a mount is found only under the
// resolved path.
func TestMountPointsBehindSymlinks(t *testing.T) {
	t.Parallel()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for link, to := range map[string]string{"srv": "data", "dangling": "nowhere"} {
		if err := os.Symlink(filepath.Join(dir, to), filepath.Join(dir, link)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(filepath.Join(dir, "data"), 0o700); err != nil {
		t.Fatal(err)
	}
	for in, want := range map[string]string{"srv": "data", "srv/new/db": "data/new/db", "data/../data/db/": "data/db"} {
		if got, err := mountdir.Resolve(dir + "/" + in); err != nil || got != filepath.Join(dir, want) {
			t.Errorf("%s: %s, %v", in, got, err)
		}
	}
	if got, err := mountdir.Resolve(filepath.Join(dir, "dangling/db")); err == nil {
		t.Errorf("a link to nowhere: %s", got)
	}
}

// Settings in a host's iscsid.conf for its other targets do not affect our sessions, although
// open-iscsi copies them into each new record.
func TestOtherDefaultsOfTheHost(t *testing.T) {
	t.Parallel()
	record := []byte(`# BEGIN RECORD 2.1.8
node.startup = automatic
node.conn[0].startup = automatic
node.session.reopen_max = 32
node.session.nr_sessions = 4
node.session.scan = manual
node.session.auth.username_in = other
node.session.auth.password_in = another-secret
node.session.timeo.replacement_timeout = 120
# END RECORD
`)
	record = openiscsi.Set(record, settings(&api.DiskGrant{User: "u", Secret: "s"}))
	for name, want := range map[string]string{"node.startup": "manual", "node.session.nr_sessions": "1",
		"node.conn[0].startup": "manual", "node.session.reopen_max": "0",
		"node.session.scan": "auto", "node.session.timeo.replacement_timeout": "3", "node.session.auth.password": "s"} {
		if got := openiscsi.Value(record, name); got != want {
			t.Errorf("%s = %q, want %q", name, got, want)
		}
	}
	if strings.Contains(string(record), "_in =") {
		t.Errorf("our target is asked for a secret that it does not know:\n%s", record)
	}
}

// A record that a power failure has emptied or truncated is recreated.
func TestBrokenRecords(t *testing.T) {
	t.Parallel()
	const good = "# BEGIN RECORD 2.1.8\nnode.name = iqn.x\nnode.conn[0].address = 192.0.2.1\n# END RECORD\n"
	path := filepath.Join(t.TempDir(), "blockhouse")
	for text, want := range map[string]bool{good: true, "": false, good[:len(good)-8]: false,
		strings.Replace(good, "iqn.x", "iqn.y", 1): false} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := recordComplete(path, "iqn.x"); got != want {
			t.Errorf("%v for %q", got, text)
		}
	}
}

// The script for a host without Blockhouse is valid shell syntax and contains every portal.
func TestScript(t *testing.T) {
	t.Parallel()
	text := Script(&api.DiskGrant{Volume: "db", Host: "web1", Target: "iqn.2026-11.x:c.disk.db", LUN: 1, WWID: "3602",
		Initiator: "iqn.2026-11.x:host.web1",
		User:      "disk:db@web1", Secret: "a-secret_x",
		Portals: []api.DiskPortal{{Node: "n1", Address: "192.0.2.1:3260", Group: 1},
			{Node: "n2", Address: "[2001:db8::1]:3260", Group: 2}}})
	for _, want := range []string{"192.0.2.1:3260,1 [2001:db8::1]:3260,2", " = a-secret_x\n", "-lun-1;",
		"echo /dev/disk/by-id/dm-uuid-mpath-3602"} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
	sh := exec.Command("sh", "-n")
	sh.Stdin = strings.NewReader(text)
	if out, err := sh.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// GFS2 with lock_nolock is a single-host filesystem. Two hosts can mount it without any error,
// which destroys it.
func TestGFS2WithoutLocksIsNotShared(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		proto, options string
		several        bool
	}{
		{"lock_dlm", "noatime", true},
		{"lock_nolock", "", false},
		{"lock_dlm", "noatime,lockproto=lock_nolock", false},
		{"lock_nolock", "lockproto=lock_dlm,locktable=c:db", true},
	} {
		image := make([]byte, 128<<10)
		copy(image[64<<10+96:], c.proto)
		d := &Disk{Device: filepath.Join(t.TempDir(), "disk"), Filesystem: "gfs2"}
		if err := os.WriteFile(d.Device, image, 0o600); err != nil {
			t.Fatal(err)
		}
		w := &Wish{Volume: "db", Mount: "/srv/db", Options: c.options}
		if others, err := checkSharing(w, d, &api.DiskGrant{}); err != nil || others != c.several {
			t.Errorf("%+v: others are let in: %v, %v", c, others, err)
		}
		if _, err := checkSharing(w, d, &api.DiskGrant{Shared: true}); (err == nil) != c.several {
			t.Errorf("%+v: mounted from a shared disk: %v", c, err)
		}
	}
}

// Another host may have grown the filesystem, and an access past the end of the device panics this
// host. Managed filesystems are attached with Shared.
func TestGFS2OnAShortDeviceIsRefused(t *testing.T) {
	t.Parallel()
	for _, shared := range []bool{false, true} {
		w := &Wish{Volume: "db", Shared: shared, Mount: "/srv/db", Options: "lockproto=lock_dlm"}
		for size, refused := range map[int64]bool{100: true, 200: false} {
			_, err := checkSharing(w, &Disk{Filesystem: "gfs2", Size: size}, &api.DiskGrant{Volume: "db", Shared: shared, Size: 200})
			if (err != nil) != refused {
				t.Errorf("a device with %d of 200 bytes, shared %v: %v", size, shared, err)
			}
		}
	}
}
