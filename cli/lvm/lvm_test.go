package lvm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// bench is a directory with files that serve as disks. Commands see no other disks.
type bench struct {
	t     testing.TB
	dir   string
	files []string
}

func newBench(t testing.TB, disks int) *bench {
	b := &bench{t: t, dir: t.TempDir()}
	if err := os.WriteFile(filepath.Join(b.dir, "lvm.conf"),
		fmt.Appendf(nil, "global { locking_dir = %q }", filepath.Join(b.dir, "lock")), 0o600); err != nil {
		t.Fatal(err)
	}
	for i := range disks {
		b.files = append(b.files, b.file(fmt.Sprintf("disk%d", i)))
	}
	return b
}

func (b *bench) file(name string) string {
	p := filepath.Join(b.dir, name)
	if err := errors.Join(os.WriteFile(p, nil, 0o600), os.Truncate(p, 16<<20)); err != nil {
		b.t.Fatal(err)
	}
	return p
}

// alone returns the environment of a host on which clusterd is not running.
func alone(dir string, devices []string) func(string) string {
	return func(k string) string {
		return map[string]string{
			"LVM_SYSTEM_DIR": dir, groups.EnvDevices: strings.Join(devices, ","),
			"LVM_LVMLOCKD_SOCKET": filepath.Join(dir, "none"), "BLOCKHOUSE_SOCKET": filepath.Join(dir, "none", "none"),
		}[k]
	}
}

func (b *bench) run(line string) (out, errs string, code int) {
	var stdout, stderr bytes.Buffer
	a := &App{In: strings.NewReader(""), Out: &stdout, Err: &stderr, Env: alone(b.dir, b.files)}
	args := strings.Fields(regexp.MustCompile(`\bDIR\b`).ReplaceAllLiteralString(line, b.dir))
	code = a.Run(b.t.Context(), args[0], args[1:])
	return stdout.String(), stderr.String(), code
}

func (b *bench) must(lines ...string) string {
	b.t.Helper()
	all := ""
	for _, l := range lines {
		out, errs, code := b.run(l)
		if code != 0 {
			b.t.Fatalf("%s: exit %d: %s%s", l, code, out, errs)
		}
		all += out
	}
	return all
}

func (b *bench) refused(line string, code int, want string) {
	b.t.Helper()
	if out, errs, got := b.run(line); got != code || !strings.Contains(errs, want) {
		b.t.Errorf("%s: exit %d, want %d: %s%s\nwant %q", line, got, code, out, errs, want)
	}
}

// content returns every byte of the disks.
func (b *bench) content() string {
	var all strings.Builder
	for _, f := range b.files {
		c, err := os.ReadFile(f)
		if err != nil {
			b.t.Fatal(err)
		}
		all.Write(c)
	}
	return all.String()
}

// A device that holds other data is not used, and neither is a device that is not listed.
func TestForeignDisksAreProtected(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("pvcreate DIR/disk0")
	for name, mark := range map[string]struct {
		off  int64
		text string
	}{"gpt": {512, "EFI PART"}, "xfs": {0, "XFSB"}} {
		p := b.file(name)
		f, err := os.OpenFile(p, os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteAt([]byte(mark.text), mark.off)
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	b.refused("pvcreate -y DIR/gpt", 5, "it has partitions (gpt)")
	b.refused("pvcreate DIR/xfs", 5, "existing xfs signature")
	b.refused("vgcreate vg0 DIR/disk0 DIR/xfs", 5, "not listed in --devices")
	b.refused("vgcreate --devices DIR/disk0,DIR/xfs vg0 DIR/disk0 DIR/xfs", 5, "existing xfs signature")
	b.refused("pvcreate DIR/none", 5, "no such file")
	b.refused("pvcreate DIR", 5, "not a block device or a regular file")
	if out := b.must("pvs --noheadings -o vg_name"); strings.TrimSpace(out) != "" {
		t.Errorf("a group was made of half of its disks: %s", out)
	}
	b.must("pvcreate -y DIR/xfs", "vgcreate vg0 DIR/disk0")
	b.refused("pvcreate -y DIR/disk0", 5, "belongs to volume group vg0")
	b.refused("pvremove DIR/disk0", 5, "belongs to volume group vg0")
	b.refused("vgcreate vg1 DIR/disk0", 5, "in use by volume group vg0")
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1", "lvcreate -l 4 -n a vg0")
	before := b.content()
	for _, c := range []struct {
		line string
		code int
		want string
	}{
		{"lvcreate -l 4 -n a vg0", 5, `"a" already exists`},
		{"lvcreate -l 4 -n x_rimage vg0", 3, "reserved by LVM2"},
		{"lvcreate -l 400 -n b vg0", 5, "Not enough free extents: 26 free, 400 required"},
		{"lvcreate -n b vg0", 3, "--size 20g"},
		{"lvcreate -L 1x -n b vg0", 3, `Invalid size "1x"`},
		{"lvcreate -L -1m -n b vg0", 3, "cannot be negative"},
		{"lvcreate -l 4 -n b none", 5, `Volume group "none" not found`},
		{"lvcreate -l 4 -n b vg0 DIR/disk7", 5, "is not in volume group"},
		{"lvcreate --type raid1 -l 4 -n b vg0", 5, "use lvm2 for other types"},
		{"lvextend -l 2 vg0/a", 5, "not larger than existing size"},
		{"lvextend -r -l +2 vg0/a", 5, "gfs2_grow"},
		{"lvreduce -l 2 vg0/a", 5, "NOT reduced"},
		{"lvremove vg0/b", 5, `"vg0/b"`},
		{"lvrename vg0 a pvmove1", 3, "reserved by LVM2"},
		{"lvchange -ay vg0/a", 5, "does not manage device-mapper"},
		{"vgremove vg0", 5, "not removed"},
		{"vgreduce vg0 DIR/disk0", 5, "volume a has extents"},
		{"vgcreate --shared vg1 DIR/disk0", 5, "clusterd is not providing LVM2 locks on this host"},
		{"vgcreate -s 3k vg1 DIR/disk0", 5, "power of 2"},
		{"lvs -o nofield", 5, "Unrecognised field: nofield"},
		{"lvs -S lv_size", 5, "FIELD=VALUE"},
		{"lvs --units x", 3, "--units"},
		{"lvs --no", 3, "is ambiguous"},
		{"vgs none", 5, `Volume group "none" not found`},
	} {
		b.refused(c.line, c.code, c.want)
	}
	if b.content() != before {
		t.Error("a refusal has written")
	}
}

// A missing disk blocks changes, and is removed from the group only on request. If it returns
// later, it no longer belongs to the group, and its old metadata is ignored.
func TestMissingDisk(t *testing.T) {
	t.Parallel()
	b := newBench(t, 3)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1 DIR/disk2", "lvcreate -l 4 -n a vg0 DIR/disk0",
		"lvcreate -l 4 -n c vg0 DIR/disk2")
	all := b.files
	b.files = all[:2]
	if out, errs, _ := b.run("lvs -o lv_name,lv_attr --noheadings"); !strings.Contains(errs, "disk2") ||
		!strings.Contains(out, "p-") {
		t.Errorf("%s%s", out, errs)
	}
	b.refused("lvcreate -l 1 vg0", 5, "vgreduce --removemissing vg0")
	b.refused("vgreduce --removemissing vg0", 5, "Logical volume c has extents on the missing")
	b.must("vgreduce --removemissing --force vg0", "lvcreate -l 1 -n b vg0")
	b.files = all
	if out := b.must("lvs --noheadings -o lv_name", "pvs --noheadings -o vg_name"); strings.Join(strings.Fields(out),
		" ") != "a b vg0 vg0" {
		t.Error(out)
	}
	b.must("vgck", "vgextend vg0 DIR/disk2", "vgck")
}

// If two devices have the same label, changes are refused until the user selects one of them.
func TestCopiedDisk(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0")
	c, err := os.ReadFile(b.files[0])
	if err == nil {
		err = os.WriteFile(filepath.Join(b.dir, "copy"), c, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.files = append(b.files, filepath.Join(b.dir, "copy"))
	b.refused("lvcreate -l 1 vg0", 5, "--devices")
	b.must("vgs", "lvcreate --devices DIR/disk0 -l 1 vg0")
}

// A listing writes nothing, even if the metadata copies differ. The next change makes them equal.
func TestListingNeverWrites(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1")
	old, err := os.ReadFile(b.files[1])
	if err != nil {
		t.Fatal(err)
	}
	b.must("lvcreate -l 1 -n a vg0")
	if err := os.WriteFile(b.files[1], old, 0o600); err != nil { // simulate a disk that was missing
		t.Fatal(err)
	}
	before := b.content()
	for _, l := range []string{"vgs", "pvs", "lvs", "lvscan", "pvscan", "vgscan", "vgdisplay", "lvdisplay",
		"pvdisplay"} {
		if out, errs, code := b.run(l); code != 0 || !strings.Contains(errs, "has outdated metadata of volume group vg0") {
			t.Errorf("%s: exit %d %s%s", l, code, out, errs)
		}
	}
	b.refused("vgck", 5, "outdated metadata")
	if b.content() != before {
		t.Error("a listing has written")
	}
	b.must("vgck --updatemetadata vg0", "vgck")
}

// No volume is lost when several are created concurrently.
func TestConcurrentCommands(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1")
	var wg sync.WaitGroup
	for i := range 10 {
		wg.Go(func() {
			if out, errs, code := b.run(fmt.Sprintf("lvcreate -l 1 -n v%d vg0", i)); code != 0 {
				t.Errorf("%s%s", out, errs)
			}
		})
	}
	wg.Wait()
	if n := len(strings.Fields(b.must("lvs --noheadings -o lv_name"))); n != 10 {
		t.Errorf("%d volumes of 10", n)
	}
}

// share makes vg0 a shared group.
func (b *bench) share() {
	b.t.Helper()
	h := groups.Host{Locker: locks.Files{Dir: filepath.Join(b.dir, "lock")}, Search: &disks.Search{Named: b.files},
		Origin: func() meta.Origin { return meta.Origin{} }}
	err := h.Edit(context.Background(), "vg0", groups.What{}, func(c *groups.Change) error {
		g := c.Group.Group
		g.LockType, g.LockArgs, g.Status, g.Flags = "dlm", "1.0.0:c", []string{meta.Resizeable, meta.Read},
			[]string{meta.WriteLocked}
		return nil
	})
	if err != nil {
		b.t.Fatal(err)
	}
}

// A shared group is read-only if the cluster locks are unavailable.
func TestSharedGroup(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0")
	b.share()
	if out := b.must("vgs --noheadings -o vg_attr,vg_lock_type"); strings.Join(strings.Fields(out),
		" ") != "wz--ns dlm" {
		t.Error(out)
	}
	b.refused("lvcreate -l 1 vg0", 5, "cluster locking is not available")
	b.refused("vgremove -f vg0", 5, "cluster locking is not available")
	b.refused("vgchange --addtag x vg0", 5, "cluster locking is not available")
}

// A restore brings back everything that the group contained when it was backed up.
func TestBackup(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1", "lvcreate -l 3 -n a --addtag t vg0",
		"vgcfgbackup -f DIR/%s.bak vg0")
	was := b.must("lvs --noheadings -o lv_uuid,lv_size,lv_tags,devices")
	b.must("lvremove vg0/a", "vgremove vg0", "vgcfgrestore -f DIR/vg0.bak vg0", "vgck")
	if now := b.must("lvs --noheadings -o lv_uuid,lv_size,lv_tags,devices"); now != was {
		t.Errorf("%s\nwas %s", now, was)
	}
	b.refused("vgcfgrestore -f DIR/vg0.bak vg1", 5, "is a backup of volume group vg0")
}

// A change can write to the disks of its group, but not to any other disk that it has scanned.
func TestOnlyMembersCanBeWritten(t *testing.T) {
	t.Parallel()
	b := newBench(t, 3)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "vgcreate -s 1m vg1 DIR/disk1", "pvcreate DIR/disk2")
	h := groups.Host{Locker: locks.Files{Dir: filepath.Join(b.dir, "lock")}, Search: &disks.Search{Named: b.files},
		Origin: func() meta.Origin { return meta.Origin{} }}
	err := h.Edit(t.Context(), "vg0", groups.What{}, func(c *groups.Change) error {
		for _, p := range c.All.PVs {
			_, err := p.WriteAt(make([]byte, 512), p.Size-512)
			if member := p.Group == c.Group; member != (err == nil) {
				t.Errorf("%s, member %v: %v", p.Path, member, err)
			}
		}
		return nil
	})
	if err != nil || len(b.files) != 3 {
		t.Error(err)
	}
}
