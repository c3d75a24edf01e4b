package fsck_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/grow"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestRepairGrown checks that resource groups of different sizes, as gfs2_grow leaves them, are
// found again after headers and rindex entries are lost.
func TestRepairGrown(t *testing.T) {
	t.Parallel()
	path := gfstest.Make(t, 200<<20, mkfs.Config{RGMB: 32})
	for _, mb := range []int64{300, 3000} {
		if err := os.Truncate(path, mb<<20); err != nil {
			t.Fatal(err)
		}
		d := gfstest.Open(t, path)
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		p, err := grow.Plan(f, mkfs.Align{})
		if err == nil {
			err = grow.Grow(d, f, p)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	d := gfstest.Open(t, path)
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	rgs, err := f.RGs()
	if err != nil {
		t.Fatal(err)
	}
	rgs = append([]ondisk.Rindex(nil), rgs...)
	ri := sysfile(t, f, "rindex").Num.Addr
	n := len(rgs)
	edit(t, d, f, rgs[2].Addr, func(b []byte) { clear(b) })
	edit(t, d, f, rgs[n-2].Addr, func(b []byte) { clear(b[:ondisk.RgrpSize]) })
	edit(t, d, f, ri, func(b []byte) { clear(b[ondisk.DinodeSize+(n-1)*ondisk.RindexSize:]) })
	if res, lines := check(t, d, true); res.Problems == 0 || res.Left != 0 {
		t.Fatalf("%+v\n%s", res, lines)
	}
	if res, lines := check(t, d, false); res.Problems != 0 {
		t.Fatalf("after repair %+v\n%s", res, lines)
	}
	gfstest.FsckClean(t, path)
	f.Drop()
	if after, err := f.RGs(); err != nil || len(after) != n {
		t.Errorf("%d resource groups, there were %d, %v", len(after), n, err)
	}
}

// TestHugeDirectory checks that a directory with more than 100,000 entries keeps all of them, even
// through a repair.
func TestHugeDirectory(t *testing.T) {
	t.Parallel()
	entries := 20001
	if testproc.Selected(t, testproc.Soak) {
		entries = 100001
	}
	path := gfstest.Make(t, 400<<20, mkfs.Config{})
	d := gfstest.Open(t, path)
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	// All entries link to one file, so only the directory is large.
	tx, err := f.Begin()
	if err != nil {
		t.Fatal(err)
	}
	a, err := tx.Alloc(true)
	if err != nil {
		t.Fatal(err)
	}
	ip, err := fs.NewInode(tx, ondisk.Inum{Formal: 1 << 30, Addr: a}, ondisk.ModeRegular|0o644, 0, ondisk.Inum{}, 1)
	if err != nil {
		t.Fatal(err)
	}
	ip.Nlink = uint32(entries)
	if err := ip.Put(); err != nil {
		t.Fatal(err)
	}
	root, err := fs.ReadInode(tx, f.Super.Root.Addr)
	if err != nil {
		t.Fatal(err)
	}
	for i := range entries {
		if err := root.AddEntry(fmt.Sprintf("link-%06d", i), ip.Num, ondisk.DTRegular); err != nil {
			t.Fatal(err)
		}
	}
	if err := tx.AddStatfs(); err != nil {
		t.Fatal(err)
	}
	if err := journal.Commit(d, tx, 0); err != nil {
		t.Fatal(err)
	}
	if res, lines := check(t, d, false); res.Problems != 0 {
		t.Fatalf("%+v\n%s", res, lines)
	}
	edit(t, d, f, f.Super.Root.Addr, field(t, ondisk.TypeDI, "di_depth", 3))
	if res, lines := check(t, d, true); res.Problems == 0 || res.Left != 0 {
		t.Fatalf("%+v\n%s", res, lines)
	}
	f.Drop()
	if root, err = f.Root(); err != nil || root.Entries != uint32(entries)+2 {
		t.Errorf("%d entries after the repair, %v", root.Entries, err)
	}
	gfstest.FsckClean(t, path)
}

// TestMemoryOfEmpty checks that memory use depends on the space in use, not on the size. It does
// not run in parallel, because it measures the whole heap.
func TestMemoryOfEmpty(t *testing.T) {
	d := gfstest.Open(t, gfstest.Make(t, 1<<40, mkfs.Config{JournalMB: 8, RGMB: 2048}))
	peak := uint64(0)
	res, err := fsck.Check(context.Background(), d, fsck.Config{Progress: func(_ string, done, _ uint64) {
		if done%64 == 0 {
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			peak = max(peak, m.HeapAlloc)
		}
	}})
	if err != nil || res.Problems != 0 {
		t.Fatalf("%+v %v", res, err)
	}
	// fsck.gfs2 needs 99 MiB for this filesystem.
	if peak == 0 || peak > 20<<20 {
		t.Errorf("%d MiB", peak>>20)
	}
}

// TestKnownProblems checks that every row of the table of known problems
// (testdata/known-problems.md) names an existing test.
func TestKnownProblems(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("testdata/known-problems.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile(`(?m)^\| (\d+) \|.*\|$`).FindAllStringSubmatch(string(page), -1)
	if len(rows) != 30 {
		t.Errorf("%d rows", len(rows))
	}
	named := regexp.MustCompile("`(Test[A-Za-z0-9]+)(?:/([^`]+))?` in ([a-z/_0-9]+\\.go)")
	for i, r := range rows {
		if r[1] != fmt.Sprint(i+1) {
			t.Errorf("row %d is number %s", i+1, r[1])
		}
		tests := named.FindAllStringSubmatch(r[0], -1)
		if len(tests) == 0 && !regexp.MustCompile(`\| no tool: `).MatchString(r[0]) {
			t.Errorf("row %s names no test", r[1])
		}
		for _, x := range tests {
			src, err := os.ReadFile("../../" + x[3])
			if err != nil {
				t.Errorf("row %s: %v", r[1], err)
				continue
			}
			if !regexp.MustCompile(`(?m)^func `+x[1]+`\(t \*testing\.T\)`).Match(src) ||
				x[2] != "" && !regexp.MustCompile(regexp.QuoteMeta(`"`+x[2]+`"`)).Match(src) {
				t.Errorf("row %s: %s has no %s %s", r[1], x[3], x[1], x[2])
			}
		}
	}
}
