package fsck_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/census"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// TestOneRecord checks that no name is lost when one directory record is damaged in any way. The
// hash restores the record's name, and the records after it are still found.
func TestOneRecord(t *testing.T) {
	t.Parallel()
	base := gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{}))
	if err := populate.Many(base, 400, 1700000000); err != nil {
		t.Fatal(err)
	}
	names := func(f *fs.FS) (list []string) {
		if err := lookup(t, f, "many").EachEntry(func(e fs.Entry) error {
			list = append(list, fmt.Sprint(e.Name, e.Inum, e.Type))
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		slices.Sort(list)
		return list
	}
	for _, x := range []struct {
		name string
		do   func(rec []byte)
	}{
		{"name too long", func(rec []byte) { rec[23] ^= 0x40 }},
		{"name too short", func(rec []byte) { rec[23] -= 3 }},
		{"no name", func(rec []byte) { rec[23] = 0 }},
		{"a letter", func(rec []byte) { rec[ondisk.DirentSize+5] ^= 0x10 }},
		{"a slash", func(rec []byte) { rec[ondisk.DirentSize+5] = '/' }},
		{"a zero byte", func(rec []byte) { rec[ondisk.DirentSize+5] = 0 }},
		{"record too long", func(rec []byte) { rec[20] ^= 0x80 }},
		{"record too short", func(rec []byte) { rec[21] ^= 0x08 }},
		{"record over its neighbours", func(rec []byte) { rec[21] ^= 0x80 }},
		{"the type", func(rec []byte) { rec[25] ^= 0x04 }},
		{"the formal number", func(rec []byte) { rec[7] ^= 0x20 }},
	} {
		t.Run(x.name, func(t *testing.T) {
			d := disk.NewOverlay(base)
			f, err := fs.Open(d)
			if err != nil {
				t.Fatal(err)
			}
			before := names(f)
			hit := ""
			edit(t, d, f, firstLeaf(t, lookup(t, f, "many")), func(b []byte) {
				n := 0
				if err := ondisk.EachEntry(b, func(e *ondisk.Entry) bool {
					if n++; n == 5 {
						hit = string(e.Name)
						x.do(b[e.Off : e.Off+int(e.RecLen)])
					}
					return n < 5
				}); err != nil {
					t.Fatal(err)
				}
			})
			res, lines := check(t, d, true)
			if again, more := check(t, d, false); res.Problems == 0 || again.Problems != 0 ||
				!strings.HasPrefix(hit, "one-of-many-") {
				t.Errorf("%+v, then %+v\n%s\n%s", res, again, lines, more)
			}
			f.Drop()
			if after := names(f); !slices.Equal(before, after) {
				t.Errorf("%q: %d names, there were %d\n%s", hit, len(after), len(before), lines)
			}
		})
	}
}

// TestLostLeaf checks that a destroyed leaf loses only the names in it, and that the rest of the
// directory is unchanged. If a damaged leaf pointer leads to a file's data, the file must keep that
// data.
func TestLostLeaf(t *testing.T) {
	t.Parallel()
	base := gfstest.Open(t, gfstest.Make(t, 64<<20, mkfs.Config{}))
	if err := errors.Join(populate.Many(base, 400, 1700000000), populate.Shapes(base, 1, 1700000000)); err != nil {
		t.Fatal(err)
	}
	before, err := census.Take(base)
	if err != nil {
		t.Fatal(err)
	}
	for _, stray := range []bool{false, true} {
		d := disk.NewOverlay(base)
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		dir := lookup(t, f, "many")
		leaf, entries := uint64(0), 0
		if err := dir.EachLeaf(func(a uint64, _ []byte, lf *ondisk.Leaf) error {
			leaf, entries = a, int(lf.Entries) // the last leaf, which holds neither "." nor ".."
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if stray {
			data, err := lookup(t, f, "shapes", "solid0").Map(7)
			if err != nil {
				t.Fatal(err)
			}
			edit(t, d, f, dir.Num.Addr, func(b []byte) {
				for off := ondisk.DinodeSize; off+8 <= len(b); off += 8 {
					if get64(b, off) == leaf {
						put64(b, off, data)
					}
				}
			})
		} else {
			edit(t, d, f, leaf, func(b []byte) { clear(b) })
		}
		res, lines := check(t, d, true)
		if again, more := check(t, d, false); res.Problems == 0 || again.Problems != 0 {
			t.Errorf("%+v, then %+v\n%s\n%s", res, again, lines, more)
		}
		after, err := census.Take(d)
		if err != nil {
			t.Fatal(err)
		}
		unnamed := 0
		for a, x := range before {
			y := after[a]
			if y == nil || y.Sum != x.Sum {
				t.Errorf("%q has lost its content: %v", x.Names, y)
			} else if !slices.Equal(x.Names, y.Names) {
				unnamed++
			}
		}
		if unnamed != entries {
			t.Errorf("%d names are lost, %d were in the leaf\n%s", unnamed, entries, lines)
		}
	}
}
