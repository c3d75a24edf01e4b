package lvm

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/backup"
)

// Each change writes the new version to the backup file and the previous version to the archive.
func TestAutomaticBackups(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1", "lvcreate -l 3 -n a vg0", "lvcreate -l 2 -n b vg0")
	was := b.must("lvs --noheadings -o lv_uuid,lv_size,devices vg0/a")
	b.must("lvremove vg0/a", "lvcreate -An -l 1 -n unsaved vg0", "lvremove -An vg0/unsaved")

	out := b.must("vgcfgrestore --list vg0")
	if n := strings.Count(out, "Created *before* executing"); n != 3 ||
		!strings.Contains(out, "Created *after* executing 'lvremove vg0/a'") {
		t.Fatalf("%d versions in the archive:\n%s", n, out)
	}
	l, err := (&backup.Files{Archive: filepath.Join(b.dir, "archive")}).List("vg0")
	if err != nil {
		t.Fatal(err)
	}
	b.must("vgcfgrestore -y -f "+l[len(l)-1].Path+" vg0", "vgck")
	if now := b.must("lvs --noheadings -o lv_uuid,lv_size,devices vg0/a"); now != was {
		t.Errorf("%s\nwas %s", now, was)
	}

	b.must("vgrename vg0 vg1")
	if _, err := os.Stat(filepath.Join(b.dir, "backup/vg0")); err == nil {
		t.Error("there is a backup of a group that has another name now")
	}
	b.must("vgremove -y vg1")
	if out := b.must("vgcfgrestore --list vg1"); !strings.Contains(out, "vgremove -y vg1") {
		t.Errorf("nobody can bring the group back:\n%s", out)
	}
}

// The archive is pruned as lvm.conf configures, and a failure to write it does not stop a change.
func TestArchiveIsPruned(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	conf := filepath.Join(b.dir, "lvm.conf")
	text, err := os.ReadFile(conf)
	if err == nil {
		err = os.WriteFile(conf, append(text, "\nbackup { retain_min = 3 retain_days = 1 }\n"...), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.must("vgcreate -s 1m vg0 DIR/disk0")
	archive := filepath.Join(b.dir, "archive")
	for range 5 {
		b.must("vgchange --addtag a vg0", "vgchange --deltag a vg0")
	}
	l, _ := filepath.Glob(archive + "/*.vg")
	if len(l) != 10 {
		t.Errorf("%d versions of today", len(l))
	}
	for _, f := range l {
		if err := os.Chtimes(f, time.Time{}, time.Now().Add(-48*time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	b.must("vgchange --addtag b vg0")
	if l, _ := filepath.Glob(archive + "/*"); len(l) != 3 {
		t.Errorf("%d versions: %q", len(l), l)
	}

	if err := os.RemoveAll(archive); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(archive, nil, 0o600); err != nil { // a file prevents creating the directory
		t.Fatal(err)
	}
	out, errs, code := b.run("lvcreate -l 1 -n a vg0")
	if code != 0 || !strings.Contains(errs, "cannot back up the changed metadata") {
		t.Errorf("exit %d: %s%s", code, out, errs)
	}
}

// A device that has become too small for its extents is not written to.
func TestShrunkDevice(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 1 -n a vg0")
	if err := os.Truncate(b.files[0], 14<<20); err != nil {
		t.Fatal(err)
	}
	b.refused("vgck", 5, "smaller than its physical volume")
	b.refused("lvcreate -l 13 -n b vg0", 5, "smaller than its physical volume")
	if _, errs, code := b.run("pvs"); code != 0 || !strings.Contains(errs, "smaller than its physical volume") {
		t.Errorf("pvs: exit %d: %s", code, errs)
	}
}

// An exported group cannot be changed until it is imported.
func TestExport(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 1 -n a vg0", "vgexport vg0")
	b.refused("lvcreate -l 1 vg0", 5, "vgimport vg0")
	b.refused("lvs vg0", 5, "Volume group vg0 is exported")
	b.refused("vgextend vg0 DIR/disk1", 5, "vgimport vg0")
	b.refused("vgexport vg0", 5, "already exported")
	b.refused("vgimport", 3, "--all")
	b.must("vgimport -a", "lvs vg0/a", "vgck vg0")
}

// pvmove empties a disk, and the volumes keep their data and their extent order.
func TestPVMove(t *testing.T) {
	t.Parallel()
	b := newBench(t, 3)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1 DIR/disk2", "lvcreate -l 6 -n a vg0 DIR/disk0",
		"lvcreate -l 3 -n c vg0 DIR/disk0",
		"lvcreate -l 4 -i 2 -n s vg0 DIR/disk0 DIR/disk1")
	b.refused("pvmove DIR/disk2", 5, "No data to move for vg0")
	b.refused("pvmove DIR/disk0 DIR/disk0", 5, "there is no suitable destination")
	b.refused("pvmove -n x DIR/disk0", 5, "x not found")
	out := b.must("pvmove -n c DIR/disk0 DIR/disk1", "pvmove DIR/disk0")
	if !strings.Contains(out, "Moved: 100.00%") {
		t.Error(out)
	}
	if out := b.must("pvs --noheadings -o pv_used DIR/disk0"); strings.TrimSpace(out) != "0" {
		t.Errorf("%s are left", out)
	}
	if out := b.must("lvs --noheadings -o lv_name,seg_count"); strings.Join(strings.Fields(out), " ") != "a 1 c 1 s 1" {
		t.Error(out)
	}
	b.must("vgreduce vg0 DIR/disk0", "vgck")
}

// The next command removes the partial backup that a killed command has left.
func TestPartialBackupIsRemoved(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0")
	half := []string{filepath.Join(b.dir, "backup", "vg0~"), filepath.Join(b.dir, "archive", "vg0~")}
	for _, p := range half {
		err := errors.Join(os.MkdirAll(filepath.Dir(p), 0o700), os.WriteFile(p, []byte("vg0 {"), 0o600))
		if err != nil {
			t.Fatal(err)
		}
	}
	b.must("lvcreate -l 1 -n a vg0")
	for _, p := range half {
		l, err := os.ReadDir(filepath.Dir(p))
		if err != nil || len(l) != 1 || strings.HasSuffix(l[0].Name(), "~") {
			t.Errorf("%s has %v, %v", filepath.Dir(p), l, err)
		}
	}
}
