package fsck_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/fsck"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/census"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/mutate"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/powercut"
	"github.com/blockhouse-san/blockhouse/gfs/grow"
	"github.com/blockhouse-san/blockhouse/gfs/journal"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// fsParams describes a filesystem that mkfs.gfs2 creates.
type fsParams struct {
	name  string
	args  string
	grown bool // created smaller, and grown when half full
	dirty bool // a failed node has left a dirty journal
}

// makes covers the variations that the options of mkfs.gfs2 allow. The first few are part of every
// run.
var makes = []fsParams{
	{name: "4096", args: "-b 4096 -j 2 -J 8"},
	{name: "1024", args: "-b 1024 -j 2 -J 8 -r 32", dirty: true},
	{name: "512", args: "-b 512 -j 1 -J 8 -r 32"},
	{name: "2048", args: "-b 2048 -j 2 -J 8 -r 64", grown: true},
	{name: "1801", args: "-b 4096 -j 3 -J 8 -r 32 -o format=1801", grown: true, dirty: true},

	{name: "one journal", args: "-b 4096 -j 1 -J 16 -r 32", dirty: true},
	{name: "five journals", args: "-b 4096 -j 5 -J 8"},
	{name: "odd groups", args: "-b 4096 -j 2 -J 9 -r 33", grown: true},
	{name: "large groups", args: "-b 4096 -j 1 -J 8 -r 100"},
	{name: "not aligned", args: "-b 4096 -j 2 -J 8 -r 32 -o align=0", dirty: true},
	{name: "striped", args: "-b 4096 -j 2 -J 8 -r 32 -o sunit=65536,swidth=262144"},
	{name: "wide stripes", args: "-b 4096 -j 1 -J 8 -o sunit=524288,swidth=1572864", grown: true},
	{name: "large quota files", args: "-b 4096 -j 2 -J 8 -c 4 -r 32"},
	{name: "512, five journals", args: "-b 512 -j 5 -J 8 -r 57", dirty: true},
	{name: "512, 1801", args: "-b 512 -j 2 -J 8 -o format=1801", grown: true},
	{name: "1024, not aligned", args: "-b 1024 -j 1 -J 12 -o align=0", grown: true, dirty: true},
	{name: "1024, striped", args: "-b 1024 -j 3 -J 8 -r 64 -o sunit=65536,swidth=131072"},
	{name: "2048, odd", args: "-b 2048 -j 3 -J 11 -r 41", dirty: true},
	{name: "2048, 1801", args: "-b 2048 -j 1 -J 8 -r 32 -o format=1801"},
	{name: "1801, not aligned", args: "-b 4096 -j 4 -J 8 -o format=1801,align=0", dirty: true},
}

// populatedFS is a populated filesystem to be damaged.
type populatedFS struct {
	name      string
	path      string
	blockSize int
	files     census.Census
	blocks    map[ondisk.MetaType][]uint64
}

// use creates and populates filesystem i of makes.
func use(t *testing.T, i int) *populatedFS {
	t.Helper()
	m := makes[i]
	const now = 1700000000
	size := int64(120 << 20)
	path := gfstest.Sparse(t, size)
	if m.grown {
		if err := os.Truncate(path, 80<<20); err != nil {
			t.Fatal(err)
		}
	}
	args := append([]string{"-O", "-q", "-K", "-p", "lock_nolock"}, strings.Fields(m.args)...)
	if out, err := exec.Command("mkfs.gfs2", append(args, path)...).CombinedOutput(); err != nil {
		t.Fatalf("mkfs.gfs2 %s: %v: %s", m.args, err, out)
	}
	if err := populate.Fill(gfstest.Open(t, path), 900, now); err != nil {
		t.Fatal(err)
	}
	if m.grown {
		if err := os.Truncate(path, size); err != nil {
			t.Fatal(err)
		}
		d := gfstest.Open(t, path)
		f, err := fs.Open(d)
		if err != nil {
			t.Fatal(err)
		}
		room, err := grow.Plan(f, mkfs.Align{})
		if err != nil {
			t.Fatal(err)
		}
		if err := grow.Grow(d, f, room); err != nil {
			t.Fatal(err)
		}
	}
	d := gfstest.Open(t, path)
	if err := populate.Shapes(d, uint64(i), now); err != nil {
		t.Fatal(err)
	}
	gfstest.FsckClean(t, path)
	if m.dirty {
		if err := populate.Late(d, 0, 50, now); err != nil {
			t.Fatal(err)
		}
	}

	u := &populatedFS{name: m.name, path: path}
	mounted := disk.NewOverlay(d)
	f, err := fs.Open(mounted)
	if err != nil {
		t.Fatal(err)
	}
	if n, err := journal.RecoverAll(mounted, f); err != nil || (n > 0) != m.dirty {
		t.Fatalf("%d journals replayed, %v", n, err)
	}
	if u.files, err = census.Take(mounted); err != nil || len(u.files) < 1000 {
		t.Fatalf("%d files, %v", len(u.files), err)
	}
	u.blockSize, u.blocks = f.Geometry().BlockSize, mutate.Blocks(t, f)
	return u
}

// corrupt returns a damaged in-memory copy and a description of the damage.
func (u *populatedFS) corrupt(t *testing.T, seed uint64) (*disk.Overlay, string) {
	t.Helper()
	d := disk.NewOverlay(gfstest.Open(t, u.path))
	rng := rand.New(rand.NewPCG(seed, 7))
	var list []string
	for range 1 + rng.IntN(3)/2 {
		what, err := mutate.Disk(rng, d, u.blockSize, u.blocks)
		if err != nil {
			t.Fatal(err)
		}
		list = append(list, what)
	}
	return d, fmt.Sprintf("seed %d on %s: %s", seed, u.name, strings.Join(list, "; "))
}

// onDisk writes a copy to a file, for external tools.
func (u *populatedFS) onDisk(t *testing.T, d *disk.Overlay) string {
	t.Helper()
	path := copyOf(t, u.path)
	out, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	err = d.Changed(func(off int64, _, after []byte) error {
		_, err := out.WriteAt(after, off)
		return err
	})
	if err := errors.Join(err, out.Close()); err != nil {
		t.Fatal(err)
	}
	return path
}

// repairWithFsckGFS2 runs fsck.gfs2 -y and returns the files that survive, or none if it crashes or
// hangs. It normally needs a tenth of a second for these images.
func repairWithFsckGFS2(t *testing.T, path string) census.Census {
	t.Helper()
	err := exec.Command("prlimit", "--cpu=3", "--fsize=1099511627776", "fsck.gfs2", "-y", path).Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) && !exit.Exited() {
		return census.Census{}
	}
	c, err := census.Take(gfstest.Open(t, path))
	if err != nil {
		return census.Census{}
	}
	return c
}

// repairOf repairs a device and returns the files that survive. bad describes any failed
// expectation.
func repairOf(t *testing.T, d journal.Device) (saved census.Census, lines []string, bad string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	res, err := fsck.Check(ctx, d, fsck.Config{Repair: true, Now: 1700000000, Report: func(s string) {
		lines = append(lines, s)
	}})
	if err != nil {
		return nil, lines, fmt.Sprintf("the repair fails: %v", err)
	}
	again, more := check(t, d, false)
	if again.Problems > 0 {
		bad = fmt.Sprintf("the second run finds %d problems (the first left %d): %.1000s", again.Problems, res.Left, more)
	}
	saved, err = census.Take(d)
	if err != nil {
		return nil, lines, err.Error()
	}
	return saved, lines, bad
}

// some returns the beginning and the end of a long list.
func some(list []string) string {
	const each = 15
	n := len(list)
	if n > 2*each {
		list = slices.Concat(list[:each], []string{"..."}, list[n-each:])
	}
	return fmt.Sprintf("%d: %.5000s", n, strings.Join(list, "\n\t"))
}

// TestNoWorseThanPeer injects typical disk faults. Check must preserve the name and content of
// every file that fsck.gfs2 preserves, and both checkers must find the repaired filesystem clean.
// Some repairs are also interrupted in the middle of their writes.
func TestNoWorseThanPeer(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2", "mkfs.gfs2", "prlimit")
	first := testproc.Seed(t, 0)
	last, makes := first+testproc.Count(t, 20), makes
	if !testproc.Selected(t, testproc.Soak) {
		makes = makes[:5]
	}
	for i, m := range makes {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			u := use(t, i)
			u.checkTruncated(t, uint64(first))
			for seed, n := first, 0; seed < last; seed++ {
				if seed%len(makes) != i {
					continue
				}
				t.Run(fmt.Sprint(seed), func(t *testing.T) {
					u.compareRepair(t, uint64(seed))
					if n%50 == 0 && (i < 2 || testproc.Selected(t, testproc.Soak)) {
						u.kill(t, uint64(seed))
					}
				})
				n++
			}
		})
	}
}

// withoutTwins returns the files, except those whose dinode has been overwritten with that of another file with the same
// content. fsck.gfs2 keeps such a copy under the lost file's name, which is right only by chance.
func (u *populatedFS) withoutTwins(t *testing.T, d *disk.Overlay) census.Census {
	t.Helper()
	read := func(addr uint64) []byte {
		b := make([]byte, u.blockSize)
		must(d.ReadAt(b, int64(addr)*int64(u.blockSize)))(t)
		return b
	}
	files := maps.Clone(u.files)
	maps.DeleteFunc(files, func(addr uint64, file *census.File) bool {
		var di ondisk.Dinode
		b := read(addr)
		if di.Decode(b) != nil || di.Num.Addr == addr {
			return false
		}
		twin := u.files[di.Num.Addr]
		return twin != nil && twin.Sum == file.Sum && bytes.Equal(b, read(di.Num.Addr))
	})
	return files
}

// compareRepair compares a repair with that of fsck.gfs2.
func (u *populatedFS) compareRepair(t *testing.T, seed uint64) {
	t.Helper()
	d, what := u.corrupt(t, seed)
	theirs, recoverable := u.onDisk(t, d), u.withoutTwins(t, d)
	saved, lines, bad := repairOf(t, d)
	if bad != "" {
		t.Errorf("%s: %s", what, bad)
	}
	if lost := recoverable.Lost(saved, repairWithFsckGFS2(t, theirs)); len(lost) > 0 {
		t.Errorf("%s: fsck.gfs2 saves more than we do, %s", what, some(lost))
	}
	ours := u.onDisk(t, d)
	if out := fsckGFS2(t, mutate.Mutation{What: what}, ours); out != "" {
		t.Errorf("%s: after our repair fsck.gfs2 says %.1000s", what, out)
	}
	if t.Failed() {
		t.Logf("we said, %s", some(lines))
	}
	for _, p := range []string{theirs, ours} {
		if err := os.Remove(p); err != nil {
			t.Error(err)
		}
	}
}

// kill interrupts a repair in the middle of its writes in several ways, and repairs again. The
// second repair must preserve every file that an uninterrupted repair preserves.
func (u *populatedFS) kill(t *testing.T, seed uint64) {
	t.Helper()
	states := 2
	if testproc.Selected(t, testproc.Soak) {
		states = 7
	}
	d, what := u.corrupt(t, seed)
	rec := powercut.New(d)
	whole, _, bad := repairOf(t, rec)
	if bad != "" {
		t.Fatalf("%s: %s", what, bad)
	}
	n, all := 0, 0
	count := func(string, *disk.Overlay) { all++ }
	if err := rec.Each(seed, 2, count); err != nil {
		t.Fatal(err)
	}
	rng := rand.New(rand.NewPCG(seed, 3))
	chosen := rng.Perm(all)[:min(all, states)]
	if err := rec.Each(seed, 2, func(cut string, d *disk.Overlay) {
		if n++; !slices.Contains(chosen, n-1) {
			return
		}
		saved, lines, bad := repairOf(t, d)
		if bad != "" {
			t.Errorf("%s, killed (%s): %s", what, cut, bad)
		}
		if lost := u.files.Lost(saved, whole); len(lost) > 0 {
			t.Errorf("%s, killed (%s): lost, %s\nwe said, %s", what, cut, some(lost), some(lines))
		}
	}); err != nil {
		t.Fatal(err)
	}
}

// checkTruncated checks that a device that is truncated at any point within the filesystem is
// refused.
func (u *populatedFS) checkTruncated(t *testing.T, seed uint64) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 5))
	st, err := os.Stat(u.path)
	if err != nil {
		t.Fatal(err)
	}
	keeps := st.Size()/8 + rng.Int64N(st.Size()*3/4)
	path := copyOf(t, u.path)
	if err := os.Truncate(path, keeps); err != nil {
		t.Fatal(err)
	}
	d := disk.NewOverlay(gfstest.Open(t, path))
	if _, err := fsck.Check(context.Background(), d, fsck.Config{Repair: true}); !errors.Is(err, fsck.ErrShort) || d.Pages() > 0 {
		t.Errorf("%s cut off at byte %d (seed %d): %v, %d pages written", u.name, keeps, seed, err, d.Pages())
	}
	if err := os.Remove(path); err != nil {
		t.Error(err)
	}
}
