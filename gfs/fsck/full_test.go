package fsck_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// TestLostFoundCannotGrow checks that orphans on a full filesystem do not prevent the other repairs.
func TestLostFoundCannotGrow(t *testing.T) {
	t.Parallel()
	d := gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{Journals: 1, JournalMB: 8}))
	tx := must(must(fs.Open(d))(t).Begin())(t)
	formal := must(tx.NextInum(100))(t)
	var orphan *fs.Inode
	for i := range uint64(100) {
		num := ondisk.Inum{Formal: formal + i, Addr: must(tx.Alloc(true))(t)}
		orphan = must(fs.NewInode(tx, num, ondisk.ModeRegular|0o644, 0, ondisk.Inum{}, 1700000000))(t)
		must(orphan.WriteAt(make([]byte, 4096), 0))(t)
		if err := orphan.Put(); err != nil {
			t.Fatal(err)
		}
	}
	spare := must(tx.Alloc(false))(t) // no file uses it, so it becomes the dinode of lost+found
	var err error
	for err == nil {
		_, err = orphan.WriteAt(make([]byte, 4096), int64(orphan.Size))
	}
	if !errors.Is(err, fs.ErrNoSpace) {
		t.Fatal(err)
	}
	if err := errors.Join(orphan.Put(), tx.SetState(spare, ondisk.Free), journal.Commit(d, tx, 0)); err != nil {
		t.Fatal(err)
	}
	if res, lines := check(t, d, true); res.Left != 1 || !strings.Contains(lines, "linking it") || !strings.Contains(lines, "statfs") {
		t.Errorf("%+v\n%s", res, lines)
	}
	if res, lines := check(t, d, false); strings.Contains(lines, "statfs") || strings.Contains(lines, "link count") {
		t.Errorf("the second run: %+v\n%s", res, lines)
	}
}
