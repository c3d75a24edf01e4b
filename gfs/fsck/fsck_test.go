package fsck_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// check runs Check and returns its result and the reported lines.
func check(t testing.TB, d journal.Device, repair bool) (fsck.Result, string) {
	t.Helper()
	var lines []string
	res, err := fsck.Check(context.Background(), d,
		fsck.Config{Repair: repair, Now: 1700000000, Report: func(s string) { lines = append(lines, s) }})
	if err != nil {
		t.Fatalf("%v\n%s", err, strings.Join(lines, "\n"))
	}
	return res, strings.Join(lines, "\n")
}

// TestClean checks that filesystems written by mkfs and by the kernel have no problems.
func TestClean(t *testing.T) {
	t.Parallel()
	for _, c := range []mkfs.Config{{}, {BlockSize: 512, Journals: 5}, {BlockSize: 1024, Journals: 3, RGMB: 32},
		{SUnit: 65536, SWidth: 262144}, {Format: 1801}} {
		res, lines := check(t, gfstest.Open(t, gfstest.Make(t, 300<<20, c)), false)
		if res.Problems != 0 || res.Inodes == 0 || res.Free == 0 {
			t.Errorf("%+v: %+v\n%s", c, res, lines)
		}
	}
	res, lines := check(t, gfstest.Open(t, gfstest.Load(t, gfstest.Clean4096)), false)
	if res.Problems != 0 || res.Inodes < 1500 {
		t.Errorf("%+v\n%s", res, lines)
	}
}

// TestDirty checks that a dirty journal is replayed in memory and that no problems remain.
// fsck.gfs2 -n reports errors for the same image (row 1 of gfs/fsck/testdata/known-problems.md).
func TestDirty(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	for _, name := range []string{gfstest.Dirty4096, gfstest.Dirty1024} {
		path := gfstest.Load(t, name)
		if err := exec.Command("fsck.gfs2", "-n", path).Run(); err == nil {
			t.Errorf("%s: fsck.gfs2 -n finds nothing: the image proves nothing", name)
		}
		before, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		d := gfstest.Open(t, path)
		if res, lines := check(t, d, false); res.Problems != 0 || res.Replayed != 1 {
			t.Errorf("%s: %+v\n%s", name, res, lines)
		}
		if after, err := os.ReadFile(path); err != nil || !bytes.Equal(before, after) {
			t.Errorf("%s: a check wrote to the device", name)
		}
		if res, lines := check(t, d, true); res.Problems != 0 || res.Replayed != 1 {
			t.Errorf("%s: %+v\n%s", name, res, lines)
		}
		gfstest.FsckClean(t, path)
	}
}

// corruption is one kind of damage. do modifies an image, and want is the expected report.
type corruption struct {
	name string
	want string
	do   func(t *testing.T, d journal.Device, f *fs.FS)
	// Some damage destroys files. In that case only the filesystem's consistency is checked.
}

func edit(t testing.TB, d journal.Device, f *fs.FS, addr uint64, change func(b []byte)) {
	t.Helper()
	g := f.Geometry()
	b := make([]byte, g.BlockSize)
	if _, err := d.ReadAt(b, int64(addr<<g.Shift)); err != nil {
		t.Fatal(err)
	}
	change(b)
	if _, err := d.WriteAt(b, int64(addr<<g.Shift)); err != nil {
		t.Fatal(err)
	}
	f.Drop()
}

func put64(b []byte, off int, v uint64) {
	for k := range 8 {
		b[off+k] = byte(v >> (56 - 8*k))
	}
}

func field(t testing.TB, typ ondisk.MetaType, name string, v uint64) func(b []byte) {
	t.Helper()
	for _, f := range ondisk.Fields(typ) {
		if f.Name == name {
			return func(b []byte) {
				if err := f.PutUint(b, v); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	t.Fatalf("no field %s", name)
	return nil
}

func lookup(t testing.TB, f *fs.FS, path ...string) *fs.Inode {
	t.Helper()
	ip, err := f.Lookup(path...)
	if err != nil {
		t.Fatal(err)
	}
	return ip
}

func sysfile(t testing.TB, f *fs.FS, path ...string) *fs.Inode {
	t.Helper()
	ip, err := f.System(path...)
	if err != nil {
		t.Fatal(err)
	}
	return ip
}

// setState changes a bitmap without updating the counters.
func setState(t testing.TB, d journal.Device, f *fs.FS, addr uint64, s ondisk.BlockState) {
	t.Helper()
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	i, data := fs.FindRG(rgs, addr)
	if i < 0 || !data {
		t.Fatal(addr)
	}
	blk, off, sh := f.Geometry().BitmapOffset(addr - rgs[i].Data0)
	edit(t, d, f, rgs[i].Addr+uint64(blk), func(b []byte) { b[off] = b[off]&^(3<<sh) | byte(s)<<sh })
}

func diField(path, name string, v uint64) func(t *testing.T, d journal.Device, f *fs.FS) {
	return func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, strings.Split(path, "/")...).Num.Addr, field(t, ondisk.TypeDI, name, v))
	}
}

func removeEntry(t testing.TB, d journal.Device, f *fs.FS, dir *fs.Inode, name string, counts bool) {
	t.Helper()
	tx, err := f.Begin()
	if err != nil {
		t.Fatal(err)
	}
	ip, err := fs.ReadInode(tx, dir.Num.Addr)
	if err != nil {
		t.Fatal(err)
	}
	if err := ip.RemoveEntry(name); err != nil {
		t.Fatal(err)
	}
	for _, c := range append(tx.Fresh(), tx.Changed()...) {
		if !counts && c.Addr == dir.Num.Addr && dir.Exhash() {
			continue
		}
		edit(t, d, f, c.Addr, func(b []byte) { copy(b, c.Data) })
	}
}

func addEntry(t testing.TB, d journal.Device, f *fs.FS, dir *fs.Inode, name string, num ondisk.Inum, typ uint16) {
	t.Helper()
	tx, err := f.Begin()
	if err != nil {
		t.Fatal(err)
	}
	ip, err := fs.ReadInode(tx, dir.Num.Addr)
	if err != nil {
		t.Fatal(err)
	}
	if err := ip.AddEntry(name, num, typ); err != nil {
		t.Fatal(err)
	}
	if err := journal.Commit(d, tx, 0); err != nil {
		t.Fatal(err)
	}
}

func firstLeaf(t testing.TB, ip *fs.Inode) uint64 {
	t.Helper()
	table, err := ip.HashTable()
	if err != nil {
		t.Fatal(err)
	}
	return table[0]
}

// missing returns a function that zeroes a system inode.
func missing(name string) func(t *testing.T, d journal.Device, f *fs.FS) {
	return func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, name).Num.Addr, func(b []byte) { clear(b) })
	}
}

var corruptions = []corruption{
	{"link count", "links, but its link count is", diField("f100", "di_nlink", 9)},
	{"blocks", "blocks, but its block count is", diField("f100000", "di_blocks", 3)},
	{"stuffed size", "bytes, but its size is", diField("f100", "di_size", 1<<40)},
	{"height", "invalid metadata tree height", diField("f100000", "di_height", 200)},
	{"mode", "invalid mode", diField("f1", "di_mode", 0)},
	{"goal", "allocation goal", diField("f100", "di_goal_meta", 1<<50)},
	{"num addr", "records the wrong block address", diField("f100", "no_addr", 77)},
	{"dinode magic", "damaged header", diField("f100", "mh_magic", 0)},
	{"flags", "flags", diField("f100", "di_flags", 1<<32-1)},
	{"hash table of a file", "flags", diField("f100", "di_flags", uint64(ondisk.DIExhash))},
	{"system file in root", "marked as a system inode", diField("f100", "di_flags", uint64(ondisk.DISystem))},
	{"eattr", "extended attributes", diField("f100", "di_eattr", 5)},
	{"eattr elsewhere", "extended attributes", diField("f1", "di_eattr", 4655)},
	{"dir entries", "entries, but its entry count is", diField("d1", "di_entries", 99)},
	{"dir size", "size", diField("d1", "di_size", 99)},
	{"exhash entries", "entries, but its entry count is", diField("big", "di_entries", 3)},
	{"exhash depth", "its leaves match depth 8", diField("big", "di_depth", 5)},
	{"exhash size", "its leaves match depth 8", diField("big", "di_size", 16)},
	{"leaf magic", "not a valid leaf", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, firstLeaf(t, lookup(t, f, "big")), field(t, ondisk.TypeLF, "mh_magic", 1))
	}},
	{"leaf depth", "rebuilding the directory", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, firstLeaf(t, lookup(t, f, "big")), field(t, ondisk.TypeLF, "lf_depth", 1))
	}},
	{"leaf entries", "entries, but its entry count is", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, firstLeaf(t, lookup(t, f, "big")), field(t, ondisk.TypeLF, "lf_entries", 1000))
	}},
	{"leaf loop", "invalid or duplicated", func(t *testing.T, d journal.Device, f *fs.FS) {
		a := firstLeaf(t, lookup(t, f, "big"))
		edit(t, d, f, a, field(t, ondisk.TypeLF, "lf_next", a))
	}},
	{"leaf record", "rebuilding the leaf", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, firstLeaf(t, lookup(t, f, "big")), func(b []byte) { b[ondisk.LeafSize+21] = 3 })
	}},
	{"hash table pointer", "rebuilding the directory", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "big").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*9, 1<<45) })
	}},
	{"entry hash", "has hash", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "d1").Num.Addr, func(b []byte) { b[ondisk.DinodeSize+16] ^= 0x40 })
	}},
	{"entry type", "has file type", func(t *testing.T, d journal.Device, f *fs.FS) {
		root := lookup(t, f)
		removeEntry(t, d, f, root, "f3000", true)
		addEntry(t, d, f, root, "f3000", lookup(t, f, "f4096").Num, ondisk.DTDir)
	}},
	{"entry to nothing", "which is not an inode", func(t *testing.T, d journal.Device, f *fs.FS) {
		addEntry(t, d, f, lookup(t, f), "ghost", ondisk.Inum{Formal: 5, Addr: 15000}, ondisk.DTRegular)
	}},
	{"entry for another generation", "has the formal number", func(t *testing.T, d journal.Device, f *fs.FS) {
		n := lookup(t, f, "f100").Num
		n.Formal += 1000
		addEntry(t, d, f, lookup(t, f), "stale", n, ondisk.DTRegular)
	}},
	{"second link to a directory", "second link", func(t *testing.T, d journal.Device, f *fs.FS) {
		addEntry(t, d, f, lookup(t, f), "zwei", lookup(t, f, "d1").Num, ondisk.DTDir)
	}},
	{"dot", "\".\" points", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "d1").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8, 4660) })
	}},
	{"dotdot", "\"..\" points", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "d1").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+48+8, 4660) })
	}},
	{"lost file", "lost+found/lost_file_", func(t *testing.T, d journal.Device, f *fs.FS) {
		removeEntry(t, d, f, lookup(t, f), "f3000", true)
	}},
	{"lost directory", "lost+found/lost_dir_", func(t *testing.T, d journal.Device, f *fs.FS) {
		removeEntry(t, d, f, lookup(t, f), "d1", true)
	}},
	{"lost directory of 1500", "lost+found/lost_dir_", func(t *testing.T, d journal.Device, f *fs.FS) {
		removeEntry(t, d, f, lookup(t, f), "big", true)
	}},
	{"block marked free", "is marked as free", func(t *testing.T, d journal.Device, f *fs.FS) {
		setState(t, d, f, 4691, ondisk.Free)
	}},
	{"block marked used", "is marked as in use", func(t *testing.T, d journal.Device, f *fs.FS) {
		setState(t, d, f, 16000, ondisk.Used)
	}},
	{"dinode marked free", "not marked as an inode", func(t *testing.T, d journal.Device, f *fs.FS) {
		setState(t, d, f, lookup(t, f, "f100").Num.Addr, ondisk.Free)
	}},
	{"dinode marked used", "not marked as an inode", func(t *testing.T, d journal.Device, f *fs.FS) {
		setState(t, d, f, lookup(t, f, "big").Num.Addr, ondisk.Used)
	}},
	{"root marked free", "is marked as free", func(t *testing.T, d journal.Device, f *fs.FS) {
		setState(t, d, f, f.Super.Root.Addr, ondisk.Free)
	}},
	{"file marked unlinked", "marked as unlinked", func(t *testing.T, d journal.Device, f *fs.FS) {
		setState(t, d, f, lookup(t, f, "f100").Num.Addr, ondisk.Unlinked)
	}},
	{"bitmap of a group wiped", "more blocks", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, 4131, func(b []byte) { clear(b[ondisk.RgrpSize:]) })
	}},
	{"rgrp counters", "inodes, but the header records", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, 4131, func(b []byte) { field(t, ondisk.TypeRG, "rg_free", 7)(b); ondisk.SealRgrp(b) })
	}},
	{"rgrp flags", "invalid flags", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, 4131, func(b []byte) { field(t, ondisk.TypeRG, "rg_flags", 1<<32-1)(b); ondisk.SealRgrp(b) })
	}},
	{"rgrp header", "is damaged", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, 2074, func(b []byte) { clear(b[:ondisk.RgrpSize]) })
	}},
	{"rgrp crc", "is damaged", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, 2074, field(t, ondisk.TypeRG, "rg_crc", 1))
	}},
	{"bitmap block header", "is damaged", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, 4132, field(t, ondisk.TypeRB, "mh_type", 1))
	}},
	{"rindex entry", "of the rindex is invalid", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "rindex").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+96, 99) })
	}},
	{"rindex entry wiped", "of the rindex is invalid", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "rindex").Num.Addr, func(b []byte) {
			clear(b[ondisk.DinodeSize+192 : ondisk.DinodeSize+288])
		})
	}},
	{"rindex wiped", "no entries", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "rindex").Num.Addr,
			func(b []byte) { field(t, ondisk.TypeDI, "di_size", 0)(b); clear(b[ondisk.DinodeSize:]) })
	}},
	{"statfs", "statfs file is wrong", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "statfs").Num.Addr, func(b []byte) { b[ondisk.DinodeSize+15]++ })
	}},
	{"inum", "inum has 3 bytes", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "inum").Num.Addr, field(t, ondisk.TypeDI, "di_size", 3))
	}},
	{"indirect pointer outside", "outside the filesystem", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "f1048576").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*5, 1<<60) })
	}},
	{"indirect block", "is not a valid", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, 5431, func(b []byte) { clear(b) }) // of f3145728
	}},
	{"data shared by two files", "cloning it", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "f100000").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8, 4693) })
	}},
	{"data twice in one file", "cloning it", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "f1048576").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*7, 4691) })
	}},
	{"data is a dinode", "removing it from inode", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "f1048576").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*7, 4660) })
	}},
	{"data is a directory", "removing it from inode", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, lookup(t, f, "f1048576").Num.Addr,
			func(b []byte) { put64(b, ondisk.DinodeSize+8*7, lookup(t, f, "d1").Num.Addr) })
	}},
	{"data is a dinode further on", "removing it from inode", func(t *testing.T, d journal.Device, f *fs.FS) {
		last := lookup(t, f, "f3145728").Num.Addr
		edit(t, d, f, lookup(t, f, "f1048576").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*7, last) })
	}},
	{"entry twice", "duplicate entry", func(t *testing.T, d journal.Device, f *fs.FS) {
		addEntry(t, d, f, lookup(t, f), "f3000", lookup(t, f, "f3000").Num, ondisk.DTRegular)
	}},
	{"entry twice in a leaf", "duplicate entry", func(t *testing.T, d journal.Device, f *fs.FS) {
		big := lookup(t, f, "big")
		var e fs.Entry
		if err := big.EachEntry(func(x fs.Entry) error { e = x; return nil }); err != nil {
			t.Fatal(err)
		}
		addEntry(t, d, f, big, e.Name, e.Inum, e.Type)
	}},
	{"data is a leaf", "", func(t *testing.T, d journal.Device, f *fs.FS) {
		a := firstLeaf(t, lookup(t, f, "big"))
		edit(t, d, f, lookup(t, f, "f1048576").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*7, a) })
	}},
	{"journal head", "cannot be replayed", func(t *testing.T, d journal.Device, f *fs.FS) {
		j, err := journal.Open(f, 1)
		if err != nil {
			t.Fatal(err)
		}
		for i := range j.Blocks() {
			edit(t, d, f, j.Addr(i), func(b []byte) { clear(b) })
		}
	}},
	{"entries of master", "relinking it as jindex", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, f.Super.Master.Addr, func(b []byte) { clear(b[ondisk.DinodeSize+96 : ondisk.DinodeSize+200]) })
	}},
	{"entries of jindex", "rebuilding the directory from its 4 entries", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "jindex").Num.Addr, func(b []byte) { b[ondisk.DinodeSize+96+16] ^= 0x40 })
	}},
	{"entries of per_node", "rebuilding the directory from its 8 entries", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "per_node").Num.Addr, func(b []byte) { b[ondisk.DinodeSize+96+16] ^= 0x40 })
	}},
	{"journals missing", "relinking it as jindex/journal1", func(t *testing.T, d journal.Device, f *fs.FS) {
		ji := sysfile(t, f, "jindex")
		for _, n := range []string{"journal0", "journal1"} {
			removeEntry(t, d, f, ji, n, true)
			f.Drop()
		}
	}},
	{"journal inode", "missing or damaged", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "jindex", "journal1").Num.Addr, func(b []byte) { clear(b) })
	}},
	{"journal with a hole", "missing or damaged", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "jindex", "journal1").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize, 0) })
	}},
	{"statfs file missing", "statfs is missing", missing("statfs")},
	{"inum file missing", "inum is missing", missing("inum")},
	{"quota file missing", "quota is missing", missing("quota")},
	{"per_node missing", "relinking it as per_node/quota_change1", missing("per_node")},
	{"jindex missing", "relinking it as jindex/journal1", missing("jindex")},
	{"rindex inode", "rindex", missing("rindex")},
	{"master inode", "master", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, f.Super.Master.Addr, func(b []byte) { clear(b) })
	}},
	{"root inode", "root", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, f.Super.Root.Addr, func(b []byte) { clear(b) })
	}},
	{"master and root inodes", "master", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, f.Super.Root.Addr, func(b []byte) { clear(b) })
		edit(t, d, f, f.Super.Master.Addr, func(b []byte) { clear(b) })
	}},
	{"master and rindex inodes", "master", func(t *testing.T, d journal.Device, f *fs.FS) {
		ri := sysfile(t, f, "rindex").Num.Addr
		edit(t, d, f, f.Super.Master.Addr, func(b []byte) { clear(b) })
		edit(t, d, f, ri, func(b []byte) { clear(b) })
	}},
	{"all of master", "master", func(t *testing.T, d journal.Device, f *fs.FS) {
		all := []uint64{f.Super.Master.Addr}
		for _, n := range []string{"jindex", "per_node", "inum", "statfs", "rindex", "quota"} {
			all = append(all, sysfile(t, f, n).Num.Addr)
		}
		for _, a := range all {
			edit(t, d, f, a, func(b []byte) { clear(b) })
		}
	}},
	{"statfs_change inode", "is missing", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "per_node", "statfs_change1").Num.Addr, func(b []byte) { clear(b) })
	}},
	{"quota_change inode", "is missing", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "per_node", "quota_change0").Num.Addr, func(b []byte) { clear(b) })
	}},
	{"inum_range inode", "is missing", func(t *testing.T, d journal.Device, f *fs.FS) {
		edit(t, d, f, sysfile(t, f, "per_node", "inum_range0").Num.Addr, func(b []byte) { clear(b) })
	}},
	{"per_node file missing", "relinking it as per_node/statfs_change1", func(t *testing.T, d journal.Device, f *fs.FS) {
		removeEntry(t, d, f, sysfile(t, f, "per_node"), "statfs_change1", true)
	}},
}

// TestCorruptions checks that each kind of damage is reported and repaired, that neither Check nor
// fsck.gfs2 finds a problem afterward, and that most files survive.
func TestCorruptions(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	base := gfstest.Load(t, gfstest.Clean4096)
	for _, w := range corruptions {
		t.Run(w.name, func(t *testing.T) {
			t.Parallel()
			path := copyOf(t, base)
			d := gfstest.Open(t, path)
			f, err := fs.Open(d)
			if err != nil {
				t.Fatal(err)
			}
			w.do(t, d, f)
			res, lines := check(t, d, true)
			if res.Problems == 0 || res.Left != 0 || !strings.Contains(lines, w.want) {
				t.Fatalf("%+v, wanted %q\n%s", res, w.want, lines)
			}
			if res, lines2 := check(t, d, false); res.Problems != 0 {
				t.Fatalf("after repair: %+v\n%s\nrepaired was\n%s", res, lines2, lines)
			}
			gfstest.FsckClean(t, path)
			if t.Failed() {
				t.Log(lines)
			}
		})
	}
}

func copyOf(t testing.TB, path string) string {
	t.Helper()
	out := filepath.Join(t.TempDir(), "copy")
	if b, err := exec.Command("cp", "--sparse=always", path, out).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, b)
	}
	return out
}

// TestRefuses checks that newer and older formats are left unchanged, and that a format number that
// never existed is repaired as damage.
func TestRefuses(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint32]error{1803: ondisk.ErrNewFormat, 4242: nil, 1309: ondisk.ErrGFS1} {
		d := disk.NewOverlay(gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{})))
		if _, err := d.WriteAt([]byte{byte(format >> 24), byte(format >> 16), byte(format >> 8), byte(format)},
			ondisk.SBOffset+24); err != nil {
			t.Fatal(err)
		}
		if _, err := fsck.Check(context.Background(), d, fsck.Config{Repair: true}); !errors.Is(err, want) {
			t.Errorf("%d: %v", format, err)
		}
	}
	d := disk.NewOverlay(gfstest.Open(t, gfstest.Sparse(t, 64<<20)))
	if _, err := fsck.Check(context.Background(), d, fsck.Config{}); !errors.Is(err, fsck.ErrNoFS) {
		t.Error(err)
	}
}
