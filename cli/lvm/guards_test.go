package lvm

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/groups"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// A disk of a removed group returns. Its stale metadata lists a disk that now belongs to another
// group, and must not claim that disk.
func TestReturningDiskDoesNotClaimOtherDisks(t *testing.T) {
	t.Parallel()
	for _, order := range [][]int{{0, 1}, {1, 0}} {
		b := newBench(t, 2)
		all := b.files
		first, second := filepath.Base(all[order[0]]), filepath.Base(all[order[1]])
		b.must("vgcreate -s 1m old DIR/"+first+" DIR/"+second, "lvcreate -l 1 -n a old", "lvcreate -l 1 -n b old",
			"lvremove old/b")
		b.files = []string{all[order[0]]}
		b.must("vgreduce --removemissing --force old", "vgremove -f old", "vgcreate -s 1m new DIR/"+first,
			"lvcreate -l 1 -n c new")

		b.files = all
		if out := b.must("pvs --noheadings -o vg_name DIR/" + first); strings.TrimSpace(out) != "new" {
			t.Errorf("%s belongs to %s", first, out)
		}
		b.refused("lvcreate -l 1 -n d old", 5, "physical volume is missing")
		b.must("lvcreate -l 1 -n e new")
		if out := b.must("lvs --noheadings -o lv_name new"); strings.Join(strings.Fields(out), " ") != "c e" {
			t.Errorf("the new group has %s", out)
		}
	}
}

// The only disk with a group's metadata is missing. The group's other disks still count as in use.
func TestDiskOfAbsentGroupIsNotReused(t *testing.T) {
	t.Parallel()
	b := newBench(t, 3)
	all := b.files
	b.must("pvcreate --pvmetadatacopies 0 DIR/disk1", "vgcreate -s 1m vg0 DIR/disk0 DIR/disk1",
		"vgcreate -s 1m vg1 DIR/disk2")
	b.files = all[1:]
	b.refused("vgcreate vg2 DIR/disk1", 5, "currently not visible")
	b.refused("vgextend vg1 DIR/disk1", 5, "currently not visible")
	b.files = all
	b.must("vgck")
}

// A restore prompts before it discards later changes, and is refused if the backup does not fit the
// disks.
func TestRestoreLosesNothing(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1", "lvcreate -l 3 -n a vg0", "vgcfgbackup -f DIR/vg0.bak vg0",
		"lvcreate -l 3 -n b vg0")
	b.refused("vgcfgrestore -f DIR/vg0.bak vg0", 5, "not restored")
	b.must("lvs vg0/b", "vgcfgrestore -y -f DIR/vg0.bak vg0", "vgck")

	// Replace a lost disk with one whose metadata area overlaps the volumes' data.
	id := strings.TrimSpace(b.must("pvs --noheadings -o pv_uuid DIR/disk0"))
	b.file("disk0")
	b.must("pvcreate --metadatasize 4m --norestorefile --uuid " + id + " DIR/disk0")
	b.refused("vgcfgrestore -f DIR/vg0.bak vg0", 5, "--restorefile")
	b.must("pvcreate -ff -y --restorefile DIR/vg0.bak --uuid "+id+" DIR/disk0", "vgcfgrestore -f DIR/vg0.bak vg0",
		"vgck")
}

// edit changes a group as another program would.
func (b *bench) edit(vg string, f func(*meta.Group)) {
	b.t.Helper()
	h := groups.Host{Locker: locks.Files{Dir: filepath.Join(b.dir, "lock")}, Search: &disks.Search{Named: b.files},
		Origin: func() meta.Origin { return meta.Origin{} }}
	err := h.Edit(b.t.Context(), vg, groups.What{}, func(c *groups.Change) error {
		f(c.Group.Group)
		return nil
	})
	if err != nil {
		b.t.Fatal(err)
	}
}

// Restoring a backup from before a group was shared does not bypass the cluster locks.
func TestRestoreOverASharedGroup(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "vgcfgbackup -f DIR/vg0.bak vg0")
	b.edit("vg0", func(g *meta.Group) { g.LockType, g.LockArgs = "dlm", "1.0.0:c" })
	b.refused("vgcfgrestore -y -f DIR/vg0.bak vg0", 5, "cluster locking is not available")
}

// In a group with a system ID, LVM2 marks volumes as WRITE_LOCKED instead of WRITE.
func TestReadOnlyVolumeOfASystemID(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "lvcreate -l 1 -n a vg0")
	b.edit("vg0", func(g *meta.Group) {
		g.LVs[0].Status, g.LVs[0].Flags = []string{meta.Read, meta.Visible}, []string{meta.WriteLocked}
	})
	b.must("lvchange -pr vg0/a")
	if out := b.must("lvs --noheadings -o lv_attr"); !strings.HasPrefix(strings.TrimSpace(out), "-r") {
		t.Errorf("it can be written: %s", out)
	}
}

// A filesystem that the command is allowed to wipe is kept if the command fails for another reason.
func TestARefusalWipesNothing(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	b := newBench(t, 3)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "vgcreate -s 1m broken DIR/disk1 DIR/disk2")
	for i, name := range []string{"xfs", "other"} {
		f, err := os.OpenFile(b.file(name), os.O_WRONLY, 0)
		if err == nil {
			_, err = f.WriteAt([]byte("XFSB"), 0)
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			b.files = append(b.files, filepath.Join(b.dir, name))
		}
	}
	b.file("small")
	if err := os.Truncate(filepath.Join(b.dir, "small"), 4096); err != nil {
		t.Fatal(err)
	}
	b.files = append(b.files[:2:2], b.files[3], filepath.Join(b.dir, "small")) // disk2 is missing
	before := b.content()
	for _, c := range []struct {
		line string
		code int
		want string
	}{
		{"vgcreate -y vg0 DIR/xfs", 5, "exists"},
		{"vgcreate -y vg1 DIR/xfs DIR/none", 5, "no such file"},
		{"vgcreate -y vg1 DIR/xfs DIR/small", 5, "too small for"},
		{"vgcreate -y vg1 DIR/xfs DIR/disk0", 5, "in use by volume group vg0"},
		{"vgcreate -y vg1 DIR/xfs DIR/xfs", 5, "specified twice"},
		{"vgcreate -y vg1 DIR/xfs DIR/other", 5, "not listed in --devices"},
		{"vgcreate -y --alloc some vg1 DIR/xfs", 3, `"some" for --alloc`},
		{"vgcreate -y -s 1g vg1 DIR/xfs", 5, "too small for one extent"},
		{"vgcreate -y -s 3k vg1 DIR/xfs", 5, "extent size of 3072 bytes"},
		{"vgextend -y broken DIR/xfs", 5, "is missing"},
		{"vgextend -y vg0 DIR/xfs DIR/xfs", 5, "specified twice"},
		{"vgextend vg0 DIR/xfs", 5, "existing xfs signature"},
	} {
		b.refused(c.line, c.code, c.want)
		if b.content() != before {
			t.Fatalf("%s: it has written", c.line)
		}
	}
	b.must("vgextend -y vg0 DIR/xfs")
}

func TestPromptsBeforeDataLoss(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0", "pvcreate DIR/disk1")
	b.refused("pvcreate -ff DIR/disk0", 5, `INITIALIZE physical volume "`)
	b.refused("pvremove -ff DIR/disk0", 5, `WIPE LABELS from physical volume "`)
	b.refused("vgchange --systemid elsewhere vg0", 5, "inaccessible from this host")
	b.must("vgck vg0", "pvcreate -ff -y DIR/disk0")

	// Sectors without a label belong to the user and may hold boot code, for example.
	f, err := os.OpenFile(b.files[1], os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	code := bytes.Repeat([]byte("boot"), 100)
	if _, err := f.WriteAt(code, 0); err != nil {
		t.Fatal(err)
	}
	b.must("pvremove DIR/disk1")
	got := make([]byte, len(code))
	if _, err := f.ReadAt(got, 0); err != nil || !bytes.Equal(got, code) {
		t.Errorf("pvremove has changed the first sector: %v", err)
	}
	b.refused("pvremove DIR/disk1", 5, "No physical volume")
}

// names records the group locks that are taken.
type names struct {
	locks.Files
	got *[]string
}

func (n names) Lock(ctx context.Context, r locks.Resource, m locks.Mode) (locks.Lock, error) {
	if r.Group != "" {
		*n.got = append(*n.got, r.Group)
	}
	return n.Files.Lock(ctx, r, m)
}

// A group is locked under its name even if a command refers to it by UUID.
func TestAGroupHasOneLock(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0")
	id := strings.TrimSpace(b.must("vgs --noheadings -o vg_uuid"))
	var got []string
	h := groups.Host{Locker: names{locks.Files{Dir: filepath.Join(b.dir, "lock")}, &got},
		Search: &disks.Search{Named: b.files}, Origin: func() meta.Origin { return meta.Origin{} }}
	err := errors.Join(
		h.Edit(t.Context(), id, groups.What{}, func(*groups.Change) error { return nil }),
		h.Remove(t.Context(), id, func(*groups.Group) error { return nil }),
	)
	if err != nil || strings.Join(got, " ") != "vg0 vg0" {
		t.Errorf("locked %q, %v", got, err)
	}
}

// Naming a disk twice does not count its extents twice.
func TestDiskSpecifiedTwice(t *testing.T) {
	t.Parallel()
	b := newBench(t, 1)
	b.must("vgcreate -s 1m vg0 DIR/disk0")
	b.refused("lvcreate -l 20 -n a vg0 DIR/disk0 DIR/disk0", 5, "15 free, 20 required")
	b.must("lvcreate -i 2 --alloc anywhere -l 4 -n a vg0 DIR/disk0:0-1:2-3:2-3", "vgck")
}

// An open volume, such as a LUN's, does not lose its extents to another command.
func TestVolumeInUseIsProtected(t *testing.T) {
	t.Parallel()
	b := newBench(t, 2)
	b.must("vgcreate -s 1m vg0 DIR/disk0 DIR/disk1", "lvcreate -l 1 -n a vg0 DIR/disk1",
		"vgcfgbackup -f DIR/vg0.bak vg0", "lvextend -l +1 vg0/a DIR/disk1")
	id := strings.TrimSpace(b.must("lvs --noheadings -o lv_uuid"))
	l, err := locks.Files{Dir: filepath.Join(b.dir, "lock")}.Lock(t.Context(),
		locks.Resource{Group: "vg0", Volume: id}, locks.Exclusive)
	if err != nil {
		t.Fatal(err)
	}
	b.refused("vgcfgrestore -y -f DIR/vg0.bak vg0", 5, "vg0/a is in use")
	b.files = b.files[:1]
	b.refused("vgreduce --removemissing --force vg0", 5, "vg0/a is in use")
	if err := l.Unlock(0); err != nil {
		t.Fatal(err)
	}
	b.must("vgreduce --removemissing --force vg0")
}
