package fsck_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
)

// Directories whose only names are in each other must become reachable again.
func TestDetachedCycle(t *testing.T) {
	t.Parallel()
	base := gfstest.Open(t, gfstest.Load(t, gfstest.Clean4096))
	for _, c := range []struct {
		length int
		damage uint64 // the bits that are wrong in the formal numbers of the entries
	}{{1, 0}, {2, 0}, {1, 1 << 40}, {2, 1 << 40}} {
		length := c.length
		d := disk.NewOverlay(base)
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		var dirs []fs.Entry
		if err := lookup(t, f).EachEntry(func(e fs.Entry) error {
			if e.Type == ondisk.DTDir && e.Name[0] != '.' && len(dirs) < length {
				dirs = append(dirs, e)
			}
			return nil
		}); err != nil || len(dirs) != length {
			t.Fatalf("found %d directories: %v", len(dirs), err)
		}
		for i, e := range dirs {
			next := dirs[(i+1)%length].Inum
			next.Formal ^= c.damage
			addEntry(t, d, f, lookup(t, f, e.Name), "next", next, ondisk.DTDir)
			f.Drop()
			removeEntry(t, d, f, lookup(t, f), e.Name, true)
		}
		check(t, d, true)
		if res, lines := check(t, d, false); res.Problems != 0 {
			t.Errorf("after the repair of the cycle %+v, the check finds:\n%s", c, lines)
		}
		f.Drop()
		if !slices.ContainsFunc(dirs, func(e fs.Entry) bool {
			_, err := f.Lookup("lost+found", fmt.Sprint("lost_dir_", e.Inum.Addr))
			return err == nil
		}) {
			t.Errorf("the cycle %+v is still unreachable", c)
		}
	}
}
