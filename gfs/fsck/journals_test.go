package fsck_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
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
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/powercut"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// unmapJournalBlock clears the pointer to one block of journal 0.
func unmapJournalBlock(t *testing.T, d *disk.Overlay, block uint32) {
	t.Helper()
	f := must(fs.Open(d))(t)
	per := uint32(f.Geometry().InPtrs)
	dinode := must(f.Block(must(f.Journal(0))(t).Num.Addr))(t)
	indirect := binary.BigEndian.Uint64(dinode[ondisk.DinodeSize+8*(block/per):])
	edit(t, d, f, indirect, func(b []byte) { put64(b, ondisk.MetaHeaderSize+8*int(block%per), 0) })
}

// TestDirtyJournalWithADamagedMap checks that committed files survive if the damage has missed the log, and that
// nothing is replayed from a log that is incomplete or whose head is uncertain.
func TestDirtyJournalWithADamagedMap(t *testing.T) {
	t.Parallel()
	base := gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{Journals: 2, JournalMB: 8}))
	if err := populate.Late(base, 0, 20, 1700000000); err != nil {
		t.Fatal(err)
	}
	j := must(journal.Open(must(fs.Open(base))(t), 0))(t)
	head := must(j.Head())(t)
	unmap := func(block uint32) func(*testing.T, *disk.Overlay) {
		return func(t *testing.T, d *disk.Overlay) { unmapJournalBlock(t, d, block) }
	}
	for name, c := range map[string]struct {
		damage   func(*testing.T, *disk.Overlay)
		replayed bool
	}{
		"outside the log": {unmap(head.Blkno + 2), true},
		"in the log":      {unmap(head.Blkno - 1), false},
		"the head":        {unmap(head.Blkno), false},
		"after the head":  {unmap(head.Blkno + 1), false},
		"an indirect block beyond the device": {func(t *testing.T, d *disk.Overlay) {
			edit(t, d, must(fs.Open(d))(t), j.Inode().Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*2, 1<<45) })
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			d := disk.NewOverlay(base)
			c.damage(t, d)
			saved, lines, bad := repairOf(t, d)
			if bad != "" {
				t.Fatal(bad)
			}
			late, report := 0, strings.Join(lines, "\n")
			for _, file := range saved {
				if strings.HasPrefix(file.Names[0], "/late/") {
					late++
				}
			}
			if late != map[bool]int{true: 20}[c.replayed] || strings.Contains(report, "discarding") == c.replayed {
				t.Errorf("%d files of the log exist, and the report is:\n%s", late, report)
			}
		})
	}
}

// fillRoot fills the root's dinode with entries and adds an orphan. The entry for lost+found then moves all entries to a leaf.
func fillRoot(t *testing.T, d journal.Device) {
	t.Helper()
	f := must(fs.Open(d))(t)
	tx := must(f.Begin())(t)
	root := must(fs.ReadInode(tx, f.Super.Root.Addr))(t)
	const entry = 48 // the size of an entry with a name of up to 8 bytes
	files := (f.Geometry().BlockSize-ondisk.DinodeSize)/entry - int(root.Entries)
	formal := must(tx.NextInum(uint64(files) + 1))(t)
	for i := range files + 1 {
		num := ondisk.Inum{Formal: formal + uint64(i), Addr: must(tx.Alloc(true))(t)}
		ip := must(fs.NewInode(tx, num, ondisk.ModeRegular|0o644, 0, ondisk.Inum{}, 1700000000))(t)
		must(ip.WriteAt([]byte("data"), 0))(t)
		err := ip.Put()
		if err == nil && i < files {
			err = root.AddEntry(fmt.Sprint("f", i), num, ondisk.DTRegular)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := journal.Commit(d, tx, 0); err != nil || root.Blocks > 1 {
		t.Fatalf("the root has %d blocks: %v", root.Blocks, err)
	}
}

// TestPowerCutWithoutAJournal interrupts a repair that replaces the only journal. The journal is larger than the smallest one.
func TestPowerCutWithoutAJournal(t *testing.T) {
	t.Parallel()
	const journalMB = 9
	for name, prepare := range map[string]func(*testing.T, journal.Device){
		"a directory grows": fillRoot,
		"the journal is dirty": func(t *testing.T, d journal.Device) {
			if err := populate.Late(d, 0, 20, 1700000000); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hurt := disk.NewOverlay(gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{Journals: 1, JournalMB: journalMB})))
			prepare(t, hurt)
			unmapJournalBlock(t, hurt, 1000)

			rec := powercut.New(hurt)
			whole, _, bad := repairOf(t, rec)
			size := must(must(fs.Open(rec))(t).Journal(0))(t).Size
			if bad != "" || len(whole) < 20 || size != journalMB<<20 {
				t.Fatalf("%d files and a journal of %d bytes; %s", len(whole), size, bad)
			}
			maps.DeleteFunc(whole, func(_ uint64, f *census.File) bool { return strings.HasPrefix(f.Names[0], "/lost+found") })
			if err := rec.Each(1, 6, func(cut string, d *disk.Overlay) {
				if strings.Contains(cut, "random subset") { // without a journal, nothing protects a block against a torn write
					return
				}
				saved, lines, bad := repairOf(t, d)
				if lost := whole.Lost(saved, nil); bad != "" || len(lost) > 0 {
					t.Errorf("%s: %s; lost, %s\nwe said, %s", cut, bad, some(lost), some(lines))
				}
			}); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// failingOnce fails its first write.
type failingOnce struct {
	journal.Device
	failed bool
}

func (d *failingOnce) WriteAt(p []byte, off int64) (int, error) {
	if !d.failed {
		d.failed = true
		return 0, syscall.ENOSPC
	}
	return d.Device.WriteAt(p, off)
}

// TestWriteErrorEndsTheReplay checks that a failed write does not count as a damaged journal.
func TestWriteErrorEndsTheReplay(t *testing.T) {
	t.Parallel()
	d := disk.NewOverlay(gfstest.Open(t, gfstest.Load(t, gfstest.Dirty4096)))
	if _, err := fsck.Check(t.Context(), &failingOnce{Device: d}, fsck.Config{Repair: true}); !errors.Is(err, syscall.ENOSPC) || d.Pages() > 0 {
		t.Errorf("error %v, and %d pages are written", err, d.Pages())
	}
}

// TestReadErrorKeepsTheOnlyJournal checks that a repair that clears the journal writes nothing after a failed read.
func TestReadErrorKeepsTheOnlyJournal(t *testing.T) {
	t.Parallel()
	hurt := disk.NewOverlay(gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{Journals: 1, JournalMB: 8})))
	if err := populate.Late(hurt, 0, 20, 1700000000); err != nil {
		t.Fatal(err)
	}
	f := must(fs.Open(hurt))(t)
	j := must(journal.Open(f, 0))(t)
	edit(t, hurt, f, j.Addr(must(j.Head())(t).Tail), func(b []byte) { clear(b) })
	index := int64(sysfile(t, f, "jindex").Num.Addr)
	for reads := int32(0); ; reads++ {
		d := failingDevice{disk.NewOverlay(hurt), index << 12, (index + 1) << 12, &atomic.Int32{}}
		d.left.Store(reads)
		res, err := fsck.Check(t.Context(), d, fsck.Config{Repair: true})
		if d.left.Load() >= 0 { // no read has failed
			if err != nil || res.Problems == 0 {
				t.Errorf("%+v, %v", res, err)
			}
			return
		}
		if !errors.Is(err, syscall.EIO) || d.Pages() > 0 {
			t.Fatalf("after %d reads: %v, and %d pages are written", reads, err, d.Pages())
		}
	}
}
