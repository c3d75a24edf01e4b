package savemeta

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func save(t testing.TB, path string, o Options) ([]byte, Stats) {
	t.Helper()
	f, err := fs.Open(gfstest.Open(t, path))
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	st, err := Save(&b, f, o)
	if err != nil {
		t.Fatal(err)
	}
	return b.Bytes(), st
}

func restore(t testing.TB, saved []byte) string {
	t.Helper()
	h, err := ReadHeader(bytes.NewReader(saved))
	if err != nil {
		t.Fatal(err)
	}
	path := gfstest.Sparse(t, h.Size)
	if _, err := Restore(gfstest.Open(t, path), bytes.NewReader(saved)); err != nil {
		t.Fatal(err)
	}
	return path
}

var times = regexp.MustCompile(`\r\d+ percent complete\.\r|\d+\.\d+s|/\S+/img|'[^']*'|file-number-\d+|\(\w+ leaf\)`)

// fsck returns the output of fsck.gfs2 -n, without times and names.
func fsck(t testing.TB, path string) string {
	t.Helper()
	cmd := exec.Command("fsck.gfs2", "-n", path)
	out, err := cmd.CombinedOutput()
	var x *exec.ExitError
	if err != nil && !errors.As(err, &x) {
		t.Fatal(err)
	}
	return fmt.Sprintf("%s\nexit %d", times.ReplaceAll(out, nil), cmd.ProcessState.ExitCode())
}

// TestRoundTrip checks that fsck.gfs2 reports the same for a restored filesystem as for the
// original. It uses images with a dirty journal, saved with and without names. TestWhole checks a
// clean image more thoroughly.
func TestRoundTrip(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fsck.gfs2")
	for name, o := range map[string]Options{gfstest.Dirty4096: {NoNames: true}, gfstest.Dirty1024: {}} {
		img := gfstest.Load(t, name)
		want := fsck(t, img)
		saved, st := save(t, img, o)
		t.Logf("%s %+v: %d bytes, %+v", name, o, len(saved), st)
		if d := cmp.Diff(want, fsck(t, restore(t, saved))); d != "" {
			t.Errorf("%s %+v: -original +restored\n%s", name, o, d)
		}
	}
}

// secrets returns samples of the user data in an image that are too long to occur by accident.
func secrets(t testing.TB, path string) (content, names [][]byte) {
	t.Helper()
	f, err := fs.Open(gfstest.Open(t, path))
	if err != nil {
		t.Fatal(err)
	}
	const n = 16
	some := func(b []byte) {
		for off := 0; off+n <= len(b) && off < 1<<16; off += 512 {
			if p := b[off : off+n]; !bytes.Equal(p, make([]byte, n)) {
				content = append(content, p)
			}
		}
	}
	var walk func(addr uint64)
	walk = func(addr uint64) {
		ip, err := fs.ReadInode(f, addr)
		if err != nil {
			return
		}
		// Ignore errors, because some blocks are missing from a dirty image.
		_ = ip.EachEA(func(_ string, v []byte) error { some(v); return nil })
		if !ip.IsDir() {
			if b, err := ip.ReadAll(1 << 30); err == nil {
				some(b)
			}
			return
		}
		_ = ip.EachEntry(func(e fs.Entry) error { // as above
			if e.Name != "." && e.Name != ".." {
				if len(e.Name) > 8 {
					names = append(names, []byte(e.Name))
				}
				walk(e.Inum.Addr)
			}
			return nil
		})
	}
	walk(f.Super.Root.Addr)
	return content, names
}

// finder searches for many byte strings of at least 8 bytes at once.
type finder struct {
	first [1 << 16]bool
	by8   map[[8]byte][][]byte
}

func newFinder(pieces [][]byte) *finder {
	f := &finder{by8: map[[8]byte][][]byte{}}
	for _, p := range pieces {
		f.first[int(p[0])<<8|int(p[1])] = true
		f.by8[[8]byte(p)] = append(f.by8[[8]byte(p)], p)
	}
	return f
}

// in returns the byte strings that occur in b. It scans every byte of tens of megabytes, so it is
// exempt from the race detector.
//
//go:norace
func (f *finder) in(b []byte) map[string]bool {
	out := map[string]bool{}
	for i := 0; i+8 <= len(b); i++ {
		if f.first[int(b[i])<<8|int(b[i+1])] {
			for _, p := range f.by8[[8]byte(b[i:])] {
				if bytes.HasPrefix(b[i:], p) {
					out[string(p)] = true
				}
			}
		}
	}
	return out
}

// blocks returns all blocks of a saved file, without their trailing zeros.
func blocks(t testing.TB, saved []byte) []byte {
	t.Helper()
	var all []byte
	if _, _, err := each(bytes.NewReader(saved), func(_ uint64, b []byte) error {
		all = append(all, bytes.TrimRight(b, "\x00")...)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return all
}

// TestNothingLeaks checks that the saved file contains no file data (stuffed or not), link targets
// or attribute values, including copies in the journals (row 24 of
// gfs/fsck/testdata/known-problems.md). With NoNames it must contain no names either.
func TestNothingLeaks(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for name, o := range map[string]Options{gfstest.Clean4096: {}, gfstest.Dirty4096: {NoNames: true},
		gfstest.Dirty1024: {NoNames: true}} {
		img := gfstest.Load(t, name)
		content, names := secrets(t, img)
		if len(content) < 100 || len(names) < 20 {
			t.Fatalf("%s: %d pieces of content, %d names", name, len(content), len(names))
		}
		saved, _ := save(t, img, o)
		all := blocks(t, saved)
		for p := range newFinder(content).in(all) {
			t.Fatalf("%s: holds user data: %q", name, p)
		}
		found := newFinder(names).in(all)
		if !o.NoNames {
			if len(found) < 20 {
				t.Errorf("%s: %d names of %d", name, len(found), len(names))
			}
			continue
		}
		if len(found) > 0 {
			t.Fatalf("%s: holds names: %v", name, found)
		}
		// Also check the names of deleted files and of attributes.
		for _, p := range []string{"file-number", "attr0"} {
			if i := bytes.Index(all, []byte(p)); i >= 0 {
				t.Errorf("%s: holds a name: %q", name, all[i:i+20])
			}
		}
	}
}

// TestWhole checks that the restored tree has all inodes of the original, including every
// directory, chained leaves, and attributes with their data blocks.
func TestWhole(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	img := gfstest.Load(t, gfstest.Clean4096)
	saved, _ := save(t, img, Options{})
	count := func(path string) (string, int) {
		f, err := fs.Open(gfstest.Open(t, path))
		if err != nil {
			t.Fatal(err)
		}
		var all strings.Builder
		n := 0
		var walk func(path string, addr uint64)
		walk = func(path string, addr uint64) {
			ip, err := fs.ReadInode(f, addr)
			if err != nil {
				t.Fatalf("%s: %v", path, err)
			}
			n++
			fmt.Fprintf(&all, "%s %+v\n", path, ip.Dinode)
			if err := ip.EABlocks(func(a uint64, typ ondisk.MetaType) error {
				fmt.Fprintln(&all, a, typ)
				b, err := f.Block(a)
				if err != nil {
					return err
				}
				return ondisk.CheckMeta(b, typ)
			}); err != nil {
				t.Errorf("%s: %v", path, err)
			}
			if ip.IsDir() {
				if err := ip.EachEntry(func(e fs.Entry) error {
					if e.Name != "." && e.Name != ".." {
						walk(path+"/"+e.Name, e.Inum.Addr)
					}
					return nil
				}); err != nil {
					t.Errorf("%s: %v", path, err)
				}
			}
		}
		walk("", f.Super.Root.Addr)
		walk("master:", f.Super.Master.Addr)
		return all.String(), n
	}
	want, n := count(img)
	got, _ := count(restore(t, saved))
	if want != got || n < 1500 {
		t.Errorf("%d inodes: %s", n, cmp.Diff(want, got))
	}
}

// TestRestoreFails checks that Restore fails for a truncated file, a flipped bit, a device that is
// too small, and a device that fails or drops writes (row 30 of
// gfs/fsck/testdata/known-problems.md). It must detect the first two before it writes anything.
func TestRestoreFails(t *testing.T) {
	t.Parallel()
	saved, _ := save(t, gfstest.Make(t, 64<<20, mkfs.Config{}), Options{})
	h, err := ReadHeader(bytes.NewReader(saved))
	if err != nil {
		t.Fatal(err)
	}
	rnd := rand.New(rand.NewPCG(1, 2))
	for i := range testproc.Count(t, 30) {
		bad := append([]byte(nil), saved...)
		if i%2 == 0 {
			bad = bad[:rnd.IntN(len(bad))]
		} else {
			bad[rnd.IntN(len(bad))] ^= 1 << rnd.IntN(8)
		}
		dev := &dev{size: h.Size}
		if _, err := Restore(dev, bytes.NewReader(bad)); err == nil &&
			!bytes.Equal(bad[headerSize+4:headerSize+10], saved[headerSize+4:headerSize+10]) {
			continue // the time and OS fields of the gzip header are never read
		} else if !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrFormat) || dev.writes > 0 {
			t.Errorf("round %d: %v, %d writes", i, err, dev.writes)
		}
	}
	for _, c := range []struct {
		dev  dev
		want error
	}{{dev{size: h.Size - 1}, ErrSize}, {dev{size: h.Size, fail: errIO}, errIO}, {dev{size: h.Size, lie: true}, ErrVerify}} {
		if _, err := Restore(&c.dev, bytes.NewReader(saved)); !errors.Is(err, c.want) {
			t.Errorf("%+v: %v", c.want, err)
		}
	}
}

var errIO = errors.New("input/output error")

// dev is an in-memory device that can fail or silently drop a write.
type dev struct {
	size   int64
	writes int
	fail   error
	lie    bool
}

func (d *dev) Size() int64                            { return d.size }
func (d *dev) Flush() error                           { return nil }
func (d *dev) ReadAt(p []byte, _ int64) (int, error)  { clear(p); return len(p), nil }
func (d *dev) WriteAt(p []byte, _ int64) (int, error) { d.writes++; return len(p), d.fail }

// TestDamaged checks that a filesystem with any damage can be saved without leaking file content.
func TestDamaged(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	img := gfstest.Load(t, gfstest.Clean4096)
	content, _ := secrets(t, img)
	find := newFinder(content)
	rnd := rand.New(rand.NewPCG(3, 4))
	base, err := disk.Open(img, false)
	if err != nil {
		t.Fatal(err)
	}
	defer base.Close()
	meta := []int64{17, 18, 2072, 2073, 4129, 4652, 4654, 4656, 4657, 4659, 4947, 5431, 5718, 5723, 5783, 7276, 0x20b9,
		0x20bc, 0x20fd}
	for range testproc.Count(t, 3) {
		o := disk.NewOverlay(base)
		for range 8 {
			off := meta[rnd.IntN(len(meta))]<<12 + int64(rnd.IntN(300))&^3 + 24
			if _, err := o.WriteAt([]byte{byte(rnd.Uint32()), byte(rnd.Uint32())}, off+int64(rnd.IntN(3))); err != nil {
				t.Fatal(err)
			}
		}
		f, err := fs.Open(o)
		if err != nil {
			t.Fatal(err)
		}
		var b bytes.Buffer
		if _, err := Save(&b, f, Options{}); err != nil {
			if !errors.Is(err, fs.ErrCorrupt) && !errors.Is(err, fs.ErrRange) {
				t.Error(err)
			}
			continue // the rindex itself is damaged
		}
		for p := range find.in(blocks(t, b.Bytes())) {
			t.Errorf("holds user data: %q", p)
		}
	}
	if err := os.Remove(img); err != nil {
		t.Error(err)
	}
}
