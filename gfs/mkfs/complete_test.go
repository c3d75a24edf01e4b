package mkfs

import (
	"os/exec"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestImageIsComplete checks that the speed does not come from writing less. An image must take as
// much space as that of mkfs.gfs2, within 5%, and every block of every journal must have a valid
// header.
func TestImageIsComplete(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "mkfs.gfs2")
	for _, c := range []combo{{size: 1 << 30, j: 5, align: -1}, {size: 300 << 20, b: 1024, j: 3, align: -1},
		{size: 20 << 30, j: 2, J: 32, align: -1}} {
		theirs, ours := sparse(t, "theirs", c.size), sparse(t, "ours", c.size)
		if out, err := exec.Command("mkfs.gfs2", c.args(theirs)...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		if _, err := makeOurs(t, ours, c.config()); err != nil {
			t.Fatal(err)
		}
		var a, b syscall.Stat_t
		if err := syscall.Stat(theirs, &a); err != nil {
			t.Fatal(err)
		}
		if err := syscall.Stat(ours, &b); err != nil {
			t.Fatal(err)
		}
		if r := float64(b.Blocks) / float64(a.Blocks); r < 0.95 || r > 1.05 {
			t.Errorf("%s: %d KiB, mkfs.gfs2 takes %d", c, b.Blocks/2, a.Blocks/2)
		}
		t.Logf("%s: %d KiB, mkfs.gfs2 takes %d", c, b.Blocks/2, a.Blocks/2)
		d, err := disk.Open(ours, false)
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		for i := range c.j {
			j, err := journal.Open(f, i)
			if err != nil {
				t.Fatal(err)
			}
			for n := range j.Blocks() {
				if p, err := f.Block(j.Addr(n)); err != nil || !ondisk.LogHeaderOK(p, n) {
					t.Fatalf("%s: block %d of journal %d has no header, %v", c, n, i, err)
				}
			}
		}
	}
}
