package disks

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/text"
)

// tree creates files in a new directory.
func tree(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	for name, content := range files {
		p := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(p), 0o755),
			os.WriteFile(p, []byte(content), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// Find returns only the disks that can be physical volumes and that lvm.conf and the devices file
// allow.
func TestFind(t *testing.T) {
	t.Parallel()
	sys := tree(t, map[string]string{
		"class/block/sda/size": "100\n", "class/block/sda/sda1/partition": "1\n", "class/block/sda/sda1/size": "90\n",
		"class/block/sda/device/wwid": "naa.a\n", "class/block/sdd/device/wwid": "naa.d\n",
		"wwids":                "# Valid WWIDs:\n/3d/\n",
		"class/block/sdb/size": "100\n", "class/block/sdb/holders/dm-0": "", "class/block/dm-0/size": "100\n",
		"class/block/dm-0/dm/uuid": "mpath-360\n",
		"class/block/dm-1/size":    "50\n", "class/block/dm-1/dm/uuid": "LVM-abc\n",
		"class/block/sdc/size": "100\n", "class/block/sde/size": "100\n", "class/block/sdc/holders/md0": "",
		"class/block/loop0/size": "0\n", "class/block/sdd/size": "100\n",
	})
	dev := tree(t, map[string]string{"sda": "", "sda1": "", "sdb": "", "sdc": "", "sdd": "", "dm-0": "", "dm-1": "",
		"loop0": ""})
	if err := errors.Join(os.MkdirAll(filepath.Join(dev, "disk/by-id"), 0o755),
		os.Symlink("sda/sda1", filepath.Join(sys, "class/block/sda1")),
		os.Symlink("../../sdd", filepath.Join(dev, "disk/by-id/good"))); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(sys, "system.devices")
	if err := os.WriteFile(file, []byte("# IDTYPE=sys_wwid IDNAME=naa.d\nVERSION=1\n"+
		"IDTYPE=sys_wwid IDNAME=naa.a DEVNAME=/dev/sdd PVID=abc PART=1\n"+
		"IDTYPE=mpath_uuid IDNAME=mpath-360 PVID=.\nIDTYPE=devname IDNAME=/dev/renamed PVID=def\n"), 0o644); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct{ conf, want string }{
		{"", "dm-0 sda1 sdd"},
		{"file", "dm-0 sda1"},
		{"devices/scan_lvs = 1", "dm-0 dm-1 sda1 sdd"},
		{`devices/multipath_wwids_file = "` + sys + `/wwids"`, "dm-0 sda1"},
		{`devices/scan = "` + dev + `/disk/by-id"`, "sdd"},
		{`devices { filter = [ "a|/disk/by-id/good$|", "r|.*|" ] }`, "sdd"},
		{`devices { filter = "r/sdd/" }`, "dm-0 sda1"},
		{`devices/global_filter = [ "r{dm-}" ] devices { filter = [ "a|dm-|", "r|sda|" ] }`, "sdd"},
	} {
		s := Search{Sys: sys, Dev: dev}
		var err error
		if c.conf == "file" {
			s.File = file
		} else if s.Conf, err = text.Parse(c.conf); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"sda", "sdb", "sdc", "sdd"} {
			admitted := s.Admits(filepath.Join(dev, name)) == nil
			if admitted != (strings.Contains(c.want+" ", name+" ") || c.conf == "file" && name == "sdd") {
				t.Errorf("%s: %s is admitted: %v", c.conf, name, admitted)
			}
		}
		l, err := s.Find()
		var got []string
		for _, f := range l {
			got = append(got, filepath.Base(f.Path))
		}
		if err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("%s: %q, %v, want %q", c.conf, got, err, c.want)
		}
	}
	conf, _ := text.Parse(`devices { filter = [ "sda" ] }`)
	if _, err := (&Search{Conf: conf, Sys: sys, Dev: dev}).Find(); err == nil ||
		!strings.Contains(err.Error(), `invalid filter pattern "sda"`) {
		t.Error(err)
	}
	if l, err := (&Search{Named: []string{file}, Sys: sys}).Find(); err != nil || len(l) != 1 || l[0].Path != file {
		t.Error("who names a device gets that one:", l, err)
	}
}

func TestOpen(t *testing.T) {
	t.Parallel()
	p := filepath.Join(t.TempDir(), "img")
	if err := os.WriteFile(p, make([]byte, 8192), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(filepath.Dir(p), Read); !errors.Is(err, ErrKind) {
		t.Error(err)
	}
	served, err := os.Open(p)
	if err == nil {
		err = syscall.Flock(int(served.Fd()), syscall.LOCK_EX)
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(p, Alone); !errors.Is(err, syscall.EBUSY) {
		t.Errorf("a file that clusterd serves: %v", err)
	}
	_ = served.Close()
	d, err := Open(p, Alone)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	b := []byte(strings.Repeat("x", 512))
	if _, err := d.WriteAt(b, 512); err != nil || d.Flush() != nil || d.Size != 8192 {
		t.Error(err, d.Size)
	}
	got := make([]byte, 512)
	if _, err := d.ReadAt(got, 512); err != nil || string(got) != string(b) {
		t.Error(err)
	}
}

// A device with large sectors is written in whole sectors, and the neighboring bytes are preserved.
func TestLargeSectors(t *testing.T) {
	t.Parallel()
	p := filepath.Join(t.TempDir(), "img")
	if err := os.WriteFile(p, []byte(strings.Repeat("a", 16384)), 0o644); err != nil {
		t.Fatal(err)
	}
	d, err := Open(p, Write)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	d.sector = 4096
	if _, err := d.WriteAt([]byte(strings.Repeat("b", 4096)), 4096-512); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(p)
	if want := strings.Repeat("a", 3584) + strings.Repeat("b", 4096) +
		strings.Repeat("a", 16384-3584-4096); err != nil || string(b) != want {
		t.Error("what stood beside was lost", err)
	}
	got := make([]byte, 1024)
	if _, err := d.ReadAt(got, 3072); err != nil || string(got) != strings.Repeat("a", 512)+strings.Repeat("b", 512) {
		t.Error(err)
	}
}
