package fsck_test

import (
	"fmt"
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
	for length := 1; length <= 2; length++ {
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
		first := dirs[0].Inum.Addr
		for i, e := range dirs {
			addEntry(t, d, f, lookup(t, f, e.Name), "next", dirs[(i+1)%length].Inum, ondisk.DTDir)
			f.Drop()
			removeEntry(t, d, f, lookup(t, f), e.Name, true)
			first = min(first, e.Inum.Addr)
		}
		check(t, d, true)
		if res, lines := check(t, d, false); res.Problems != 0 {
			t.Errorf("after the repair of a cycle of %d, the check finds:\n%s", length, lines)
		}
		f.Drop()
		if _, err := f.Lookup("lost+found", fmt.Sprint("lost_dir_", first)); err != nil {
			t.Errorf("a cycle of %d is still unreachable: %v", length, err)
		}
	}
}
