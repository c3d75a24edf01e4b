package fsck_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/census"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// filled returns a filesystem with files of every kind, and a census of those files.
func filled(t *testing.T, c mkfs.Config) (gfstest.File, census.Census) {
	t.Helper()
	d := gfstest.Open(t, gfstest.Make(t, 100<<20, c))
	if err := errors.Join(populate.Fill(d, 300, 1700000000), populate.Shapes(d, 1, 1700000000)); err != nil {
		t.Fatal(err)
	}
	return d, filesOf(t, d)
}

func filesOf(t *testing.T, d journal.Device) census.Census {
	t.Helper()
	c, err := census.Take(d)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// repairKeeps repairs a filesystem and checks that it is then clean and still has all its files,
// except those named in but.
func repairKeeps(t *testing.T, d journal.Device, had census.Census, but ...string) (lines string) {
	t.Helper()
	res, lines := check(t, d, true)
	if res.Problems == 0 || res.Left > 0 {
		t.Errorf("%+v", res)
	}
	if again, more := check(t, d, false); again.Problems > 0 {
		t.Errorf("the second run finds %d problems:\n%.2000s", again.Problems, more)
	}
	lost := slices.DeleteFunc(had.Lost(filesOf(t, d), nil), func(s string) bool {
		return slices.ContainsFunc(but, func(name string) bool { return strings.HasPrefix(s, fmt.Sprintf("%q", name)) })
	})
	if len(lost) > 0 {
		t.Errorf("lost, %s", some(lost))
	}
	mountable(t, d)
	if t.Failed() {
		t.Logf("we said\n%.5000s", lines)
	}
	return lines
}

// mountable checks what the kernel requires at mount time: clean journals, and per-node quota files
// without holes.
func mountable(t *testing.T, d journal.Device) {
	t.Helper()
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	n, err := f.Journals()
	if err != nil || n == 0 {
		t.Fatalf("%d journals, %v", n, err)
	}
	for i := range n {
		j, err := journal.Open(f, i)
		if err != nil {
			t.Fatal(err)
		}
		if h, err := j.Head(); err != nil || !h.Clean() {
			t.Errorf("journal %d: head %+v, %v", i, h, err)
		}
		qc := sysfile(t, f, "per_node", fmt.Sprint("quota_change", i))
		for k := range qc.Size >> f.Geometry().Shift {
			a, err := qc.Map(k)
			if err != nil {
				t.Fatal(err)
			}
			if b, err := f.Block(a); err != nil || ondisk.CheckMeta(b, ondisk.TypeQC) != nil {
				t.Errorf("block %d of quota_change%d is not one: %v", k, i, err)
			}
		}
	}
}

// TestSharedTree damages a pointer so that one file's tree includes part of another's. The other
// file must keep every byte, whether or not the two trees have the same height.
func TestSharedTree(t *testing.T) {
	t.Parallel()
	for size, files := range map[int][]string{4096: {"sparse1", "sparse2", "sparse3"}, 1024: {"solid0", "solid1", "solid2"}} {
		base, had := filled(t, mkfs.Config{BlockSize: size})
		if size == 1024 { // a child block may be stored before its parent
			for _, name := range files {
				moveLast(t, base, name)
			}
			if res, lines := check(t, base, false); res.Problems > 0 {
				t.Fatal(lines)
			}
		}
		for i, wrong := range files {
			for _, right := range []string{files[(i+1)%3], files[(i+2)%3]} {
				t.Run(wrong+" has a block of "+right, func(t *testing.T) {
					d := disk.NewOverlay(base)
					f, err := fs.Open(d)
					if err != nil {
						t.Fatal(err)
					}
					b, err := f.Block(lookup(t, f, "shapes", right).Num.Addr)
					if err != nil {
						t.Fatal(err)
					}
					shared := get64(b, lastPointer(b))
					edit(t, d, f, lookup(t, f, "shapes", wrong).Num.Addr, func(b []byte) { put64(b, lastPointer(b), shared) })
					repairKeeps(t, d, had, "/shapes/"+wrong)
				})
			}
		}
	}
}

// moveLast moves the last block that the dinode of a file in shapes points to, to the end of its
// resource group.
func moveLast(t *testing.T, d journal.Device, name string) {
	t.Helper()
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	ip := lookup(t, f, "shapes", name)
	di, err := f.Block(ip.Num.Addr)
	if err != nil {
		t.Fatal(err)
	}
	at := lastPointer(di)
	from := get64(di, at)
	i, _ := fs.FindRG(rgs, from)
	to := rgs[i].Data0 + uint64(rgs[i].Data) - 1
	for ; to > from; to-- {
		if st, err := f.State(to); err != nil {
			t.Fatal(err)
		} else if st == ondisk.Free {
			break
		}
	}
	b, err := f.Block(from)
	if err != nil {
		t.Fatal(err)
	}
	edit(t, d, f, to, func(p []byte) { copy(p, b) })
	edit(t, d, f, ip.Num.Addr, func(p []byte) { put64(p, at, to) })
	setState(t, d, f, from, ondisk.Free)
	setState(t, d, f, to, ondisk.Used)
}

// lastPointer returns the offset of the last pointer in a dinode.
func lastPointer(b []byte) int {
	at := 0
	for off := ondisk.DinodeSize; off+8 <= len(b); off += 8 {
		if get64(b, off) != 0 {
			at = off
		}
	}
	return at
}

// TestQuotaChangeHeader checks the repair of a damaged block header in a per-node quota file, with
// which the kernel refuses to mount.
func TestQuotaChangeHeader(t *testing.T) {
	t.Parallel()
	base, had := filled(t, mkfs.Config{Journals: 2})
	for _, name := range []string{"mh_magic", "mh_type", "mh_format"} {
		d := disk.NewOverlay(base)
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		a, err := sysfile(t, f, "per_node", "quota_change1").Map(3)
		if err != nil {
			t.Fatal(err)
		}
		edit(t, d, f, a, field(t, ondisk.TypeQC, name, 5))
		if lines := repairKeeps(t, d, had); !strings.Contains(lines, "Block 3 of quota_change1 is damaged") {
			t.Errorf("%s: %s", name, lines)
		}
		b, err := f.Block(a)
		var h ondisk.MetaHeader
		if err != nil || h.Decode(b) != nil || ondisk.CheckMeta(b, ondisk.TypeQC) != nil || h.Format != ondisk.FormatQC {
			t.Errorf("%s: the header is %+v, %v", name, h, err)
		}
	}
}

// TestUnlinkedByMistake checks that files that the bitmap wrongly marks as unlinked are not treated
// as deleted, whether or not they still have a name. The same applies to the root directory.
func TestUnlinkedByMistake(t *testing.T) {
	t.Parallel()
	base, had := filled(t, mkfs.Config{})
	for _, unnamed := range []bool{false, true} {
		d := disk.NewOverlay(base)
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		var in []fs.Entry
		leaf := firstLeaf(t, lookup(t, f, "shapes", "long"))
		b, err := f.Block(leaf)
		if err != nil {
			t.Fatal(err)
		}
		if err := ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
			in = append(in, fs.Entry{Name: string(e.Name), Inum: e.Inum, Type: e.Type})
			return true
		}); err != nil {
			t.Fatal(err)
		}
		setState(t, d, f, f.Super.Root.Addr, ondisk.Unlinked)
		var names []string
		for _, e := range in {
			if e.Type == ondisk.DTRegular {
				setState(t, d, f, e.Inum.Addr, ondisk.Unlinked)
				names = append(names, "/shapes/long/"+e.Name)
			}
		}
		if len(names) < 5 {
			t.Fatalf("%d files in the leaf", len(names))
		}
		if !unnamed {
			repairKeeps(t, d, had)
			if st, err := f.State(f.Super.Root.Addr); err != nil || st != ondisk.DinodeSt {
				t.Errorf("the root directory is marked %v, %v", st, err)
			}
			continue
		}

		edit(t, d, f, leaf, func(b []byte) { clear(b) })
		check(t, d, true)
		if again, more := check(t, d, false); again.Problems > 0 {
			t.Errorf("the second run: %s", more)
		}
		now := filesOf(t, d)
		for a, x := range had {
			y := now[a]
			if y == nil || y.Sum != x.Sum || !slices.Contains(names, x.Names[0]) && !slices.Equal(x.Names, y.Names) {
				t.Errorf("%q is now %+v", x.Names, y)
			}
		}
	}
}

// TestClaimedInode destroys a resource group header, and with it the bitmap that marks a block as
// an inode. A damaged pointer in another file claims the block. The inode must be recognized by its
// own address and its directory entry.
func TestClaimedInode(t *testing.T) {
	t.Parallel()
	base, had := filled(t, mkfs.Config{RGMB: 32})
	d := disk.NewOverlay(base)
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	victim := lookup(t, f, "shapes", "solid2").Num.Addr
	i, _ := fs.FindRG(rgs, victim)
	edit(t, d, f, rgs[i].Addr, func(b []byte) { clear(b) })
	edit(t, d, f, lookup(t, f, "shapes", "solid0").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*10, victim) })
	repairKeeps(t, d, had, "/shapes/solid0")
}

// TestCopiesInJournals checks that the old copies of dinodes in a used journal are not treated as
// inodes, even when the bitmap that covers the journal is garbage.
func TestCopiesInJournals(t *testing.T) {
	t.Parallel()
	base := gfstest.Open(t, gfstest.Load(t, gfstest.Clean4096))
	had := filesOf(t, base)
	f, err := fs.Open(base)
	if err != nil {
		t.Fatal(err)
	}
	j, err := journal.Open(f, 0)
	if err != nil {
		t.Fatal(err)
	}
	copies := 0
	for i := range j.Blocks() {
		if b, err := f.Block(j.Addr(i)); err != nil {
			t.Fatal(err)
		} else if ondisk.TypeOf(b) == ondisk.TypeDI {
			copies++
		}
	}
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	i, _ := fs.FindRG(rgs, j.Addr(0))
	if copies < 100 || i < 0 {
		t.Fatalf("%d copies, in group %d", copies, i)
	}
	for _, garbage := range []byte{0xff, 0xaa, 0x39} {
		d := disk.NewOverlay(base)
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		edit(t, d, f, rgs[i].Addr, func(b []byte) { copy(b, bytes.Repeat([]byte{garbage}, len(b))) })
		setState(t, d, f, j.Inode().Num.Addr, ondisk.Free) // so that the copies are found first
		repairKeeps(t, d, had)
	}
}

// TestSystemPointers damages a pointer in the tree of a system file, or the block that it leads to.
// The file must be repaired without harming any other file.
func TestSystemPointers(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	t.Parallel()
	sizes := []int{4096}
	if testproc.Selected(t, testproc.Soak) {
		sizes = append(sizes, 512)
	}
	for _, size := range sizes {
		base, had := filled(t, mkfs.Config{BlockSize: size, Journals: 2, JournalMB: 8})
		for _, path := range []string{"jindex/journal0", "jindex/journal1", "per_node/quota_change1", "quota",
			"rindex", "jindex", "per_node"} {
			f, err := fs.Open(base)
			if err != nil {
				t.Fatal(err)
			}
			ip := sysfile(t, f, strings.Split(path, "/")...)
			if ip.Stuffed() {
				continue
			}
			root, err := f.Block(ip.Num.Addr)
			if err != nil {
				t.Fatal(err)
			}
			at := ondisk.DinodeSize
			if get64(root, at+8) != 0 {
				at += 8
			}
			old := get64(root, at)
			data, err := lookup(t, f, "shapes", "solid0").Map(7)
			if err != nil {
				t.Fatal(err)
			}
			for what, to := range map[string]uint64{
				"outside": 1 << 34, "a bit": old ^ 1<<40, "itself": ip.Num.Addr, "master": f.Super.Master.Addr,
				"a file": lookup(t, f, "shapes", "solid0").Num.Addr, "data": data,
				"the superblock": f.Geometry().SBBlock(), "nothing": 0, "a group": f.Geometry().SBBlock() + 1,
			} {
				t.Run(fmt.Sprintf("%d/%s leads to %s", size, path, what), func(t *testing.T) {
					d := disk.NewOverlay(base)
					f, err := fs.Open(d)
					if err != nil {
						t.Fatal(err)
					}
					edit(t, d, f, ip.Num.Addr, func(b []byte) { put64(b, at, to) })
					repairKeeps(t, d, had)
				})
			}
			t.Run(fmt.Sprintf("%d/%s is overwritten", size, path), func(t *testing.T) {
				d := disk.NewOverlay(base)
				f, err := fs.Open(d)
				if err != nil {
					t.Fatal(err)
				}
				other, err := f.Block(lookup(t, f, "shapes", "solid0").Num.Addr)
				if err != nil {
					t.Fatal(err)
				}
				edit(t, d, f, ip.Num.Addr, func(b []byte) { copy(b, other) })
				repairKeeps(t, d, had)
			})
		}
	}
}

// failingDevice is a device with a range that becomes unreadable after a few reads.
type failingDevice struct {
	*disk.Overlay
	from, to int64
	left     *atomic.Int32
}

func (d failingDevice) ReadAt(p []byte, off int64) (int, error) {
	if off < d.to && off+int64(len(p)) > d.from && d.left.Add(-1) < 0 {
		return 0, syscall.EIO
	}
	return d.Overlay.ReadAt(p, off)
}

// TestUnreadable checks that unreadable data is not treated as damage. Whichever structure becomes
// unreadable, and at whatever point, the repair must fail with the device's error and write
// nothing.
func TestUnreadable(t *testing.T) {
	t.Parallel()
	base, _ := filled(t, mkfs.Config{Journals: 2, JournalMB: 8})
	hurt := disk.NewOverlay(base)
	f, err := fs.Open(hurt)
	if err != nil {
		t.Fatal(err)
	}
	// Give the repair something to write.
	edit(t, hurt, f, lookup(t, f, "shapes", "solid0").Num.Addr, field(t, ondisk.TypeDI, "di_nlink", 9))
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	blocks := map[string]uint64{
		"superblock": f.Geometry().SBBlock(), "master": f.Super.Master.Addr, "root": f.Super.Root.Addr,
		"group": rgs[0].Addr, "last group": rgs[len(rgs)-1].Addr, "file": lookup(t, f, "shapes", "solid0").Num.Addr,
		"leaf": firstLeaf(t, lookup(t, f, "shapes", "long")),
	}
	for _, path := range []string{"jindex", "per_node", "rindex", "quota", "inum", "statfs", "jindex/journal0",
		"per_node/statfs_change1", "per_node/quota_change0"} {
		ip := sysfile(t, f, strings.Split(path, "/")...)
		blocks[path] = ip.Num.Addr
		if !ip.Stuffed() && path != "quota" { // quota blocks are plain data
			if blocks[path+", its first block"], err = ip.Map(0); err != nil {
				t.Fatal(err)
			}
		}
	}
	for what, a := range blocks {
		for times := range int32(12) {
			d := failingDevice{disk.NewOverlay(hurt), int64(a) << 12, int64(a+1) << 12, &atomic.Int32{}}
			d.left.Store(times)
			_, err := fsck.Check(context.Background(), d, fsck.Config{Repair: true})
			if d.left.Load() >= 0 && times > 0 {
				break // the check reads the block fewer times
			}
			if !errors.Is(err, syscall.EIO) || d.Pages() > 0 {
				t.Errorf("%s can be read %d times: %v, %d pages written", what, times, err, d.Pages())
			}
		}
	}
}
