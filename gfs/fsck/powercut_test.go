package fsck_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/powercut"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// maxCuts limits the sampled writes between two flushes. Each one costs two repairs, and there can be thousands.
const maxCuts = 20

// TestPowerCut checks that a repair that loses power at any write can be repeated and then leaves a
// clean filesystem.
func TestPowerCut(t *testing.T) {
	t.Parallel()
	path := gfstest.Load(t, gfstest.Clean4096)
	const unjournaled = "master and root inodes" // any subset of this repair can reach the disk
	for _, w := range corruptions {
		few := []string{"leaf magic", "data shared by two files", unjournaled}
		if !testproc.Selected(t, testproc.Soak) && !slices.Contains(few, w.name) {
			continue
		}
		t.Run(w.name, func(t *testing.T) {
			t.Parallel()
			hurt := disk.NewOverlay(gfstest.Open(t, path))
			f, err := fs.Open(hurt)
			if err != nil {
				t.Fatal(err)
			}
			w.do(t, hurt, f)
			rec := powercut.New(hurt)
			if res, lines := check(t, rec, true); res.Problems == 0 || res.Left != 0 {
				t.Fatalf("%+v\n%s", res, lines)
			}
			n, cuts := 0, min(gfstest.Cuts(t, 1), maxCuts)
			if w.name == unjournaled {
				cuts = max(cuts, 3)
			}
			if err := rec.Each(11, cuts, func(what string, d *disk.Overlay) {
				n++
				if _, err := fsck.Check(context.Background(), d, fsck.Config{Repair: true}); err != nil {
					t.Errorf("%s: %v", what, err)
					return
				}
				if res, lines := check(t, d, false); res.Problems != 0 {
					t.Errorf("%s: %+v\n%s", what, res, lines)
				}
			}); err != nil {
				t.Fatal(err)
			}
			if n < 4 {
				t.Errorf("%d states", n)
			}
		})
	}
}

// TestLargeRepair checks that a repair that is larger than a journal is atomic too. Wherever it is
// interrupted, the next repair must preserve everything that the first would have preserved.
func TestLargeRepair(t *testing.T) {
	testproc.Tier(t, testproc.Integration) // takes more than five seconds
	t.Parallel()
	const files, names = 2400, 6000
	base := gfstest.Open(t, gfstest.Make(t, 160<<20, mkfs.Config{Journals: 2, JournalMB: 8}))
	if err := errors.Join(populate.Fill(base, files, 1700000000), populate.Many(base, names, 1700000000)); err != nil {
		t.Fatal(err)
	}
	had := filesOf(t, base)
	hurt := disk.NewOverlay(base)
	f, err := fs.Open(hurt)
	if err != nil {
		t.Fatal(err)
	}
	for a := range had {
		edit(t, hurt, f, a, field(t, ondisk.TypeDI, "di_nlink", 9))
	}
	edit(t, hurt, f, lookup(t, f, "many").Num.Addr, func(b []byte) { put64(b, ondisk.DinodeSize+8*9, 1<<45) })

	// Also destroy the rindex, so that the device does not list the groups that have space for the
	// temporary journal.
	more := disk.NewOverlay(hurt)
	edit(t, more, f, sysfile(t, f, "rindex").Num.Addr, func(b []byte) { clear(b) })
	repairKeeps(t, more, had)

	rec := powercut.New(hurt)
	repairKeeps(t, rec, had)
	if n := rec.Writes(); n < 10 {
		t.Fatalf("%d writes", n)
	}
	all := 0
	if err := rec.Each(3, min(gfstest.Cuts(t, 1), maxCuts), func(what string, d *disk.Overlay) {
		if all++; t.Failed() || all%5 > 0 && !testproc.Selected(t, testproc.Soak) {
			return
		}
		if _, err := fsck.Check(context.Background(), d, fsck.Config{Repair: true}); err != nil {
			t.Errorf("%s: %v", what, err)
			return
		}
		if lost := had.Lost(filesOf(t, d), nil); len(lost) > 0 {
			t.Errorf("%s: lost, %s", what, some(lost))
		}
		if res, lines := check(t, d, false); res.Problems != 0 {
			t.Errorf("%s: the second run: %+v\n%.2000s", what, res, lines)
		}
	}); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d states", all)
}

// TestCanceledRepair checks that a repair that is canceled in any pass has written nothing.
func TestCanceledRepair(t *testing.T) {
	t.Parallel()
	hurt := disk.NewOverlay(gfstest.Open(t, gfstest.Load(t, gfstest.Clean4096)))
	f, err := fs.Open(hurt)
	if err != nil {
		t.Fatal(err)
	}
	for _, w := range corruptions {
		if w.name == "leaf magic" {
			w.do(t, hurt, f)
		}
	}
	passes := 0
	for n := 1; ; n++ {
		ctx, cancel := context.WithCancel(context.Background())
		d := disk.NewOverlay(hurt)
		seen := 0
		_, err := fsck.Check(ctx, d, fsck.Config{Repair: true, Info: func(string) {
			if seen++; seen == n {
				cancel()
			}
		}})
		cancel()
		if err == nil {
			break // there is no such pass
		}
		passes++
		if !errors.Is(err, context.Canceled) || d.Pages() > 0 {
			t.Errorf("ended in pass %d: %v, %d pages written", n, err, d.Pages())
		}
	}
	if passes < 10 {
		t.Errorf("%d passes", passes)
	}
}

// TestShortDevice checks that data beyond the end of a device is not treated as lost, and that
// nothing is repaired.
func TestShortDevice(t *testing.T) {
	t.Parallel()
	path := gfstest.Load(t, gfstest.Clean4096)
	st, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, lacks := range []int64{1 << 20, st.Size() / 3, st.Size() * 2 / 3} {
		short := gfstest.Load(t, gfstest.Clean4096)
		if err := os.Truncate(short, st.Size()-lacks); err != nil {
			t.Fatal(err)
		}
		before, err := os.ReadFile(short)
		if err != nil {
			t.Fatal(err)
		}
		_, err = fsck.Check(context.Background(), gfstest.Open(t, short), fsck.Config{Repair: true})
		after, rerr := os.ReadFile(short)
		if !errors.Is(err, fsck.ErrShort) || rerr != nil || !bytes.Equal(before, after) {
			t.Errorf("%d bytes less: %v; written: %v, %v", lacks, err, !bytes.Equal(before, after), rerr)
		}
	}
}
