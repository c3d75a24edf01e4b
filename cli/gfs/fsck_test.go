package gfs

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/gfs/fs"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest"
	"github.com/blockhouse-san/blockhouse/gfs/gfstest/populate"
	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/tool"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestFsck checks the exit status and the last line of output for each mode.
func TestFsck(t *testing.T) {
	t.Parallel()
	run := func(stdin string, rc int, want string, args ...string) {
		t.Helper()
		r := ours(t, stdin, "fsck.gfs2", args...)
		if r.rc != rc || !strings.Contains(r.out+r.err, want) {
			t.Errorf("fsck.gfs2 %v: rc %d, wanted %d and %q\n%s%s", args, r.rc, rc, want, r.out, r.err)
		}
	}
	clean := gfstest.Make(t, 64<<20, mkfs.Config{})
	run("", 0, ": no errors.\n", "-n", clean)
	run("", 0, ": no errors.\n", "-y", clean)
	run("", 0, ": clean.\n", "-p", clean)
	run("", 0, ": no errors.\n", "-p", "-f", clean)
	run("", 0, ": no errors.\n", clean)
	run("", 16, "may not be used together", "-n", "-y", clean)
	run("", 16, "may not be used together", "-p", "-y", clean)
	run("", 16, "no device specified")
	run("", 16, "more than one device", clean, clean)
	run("", 16, "invalid option -- 'Z'", "-Z", clean)
	run("", 16, "No such file or directory", "-n", "/nonexistent/file")
	run("", 16, "no GFS2 superblock", "-n", gfstest.Sparse(t, 64<<20))

	dirty := gfstest.Load(t, gfstest.Dirty4096)
	run("", 0, ": 1 journal to replay, no errors.\n", "-n", dirty)
	run("n\n", 4, "1 journal to replay, no errors. Repair? [y/n] ", dirty)
	run("y\n", 1, ": 1 journal to replay, no errors.\n", dirty)
	run("", 0, ": no errors.\n", "-n", dirty)
	gfstest.FsckClean(t, dirty)

	// Preen must not modify a cluster filesystem that a node may have mounted.
	shared := gfstest.Load(t, gfstest.Dirty4096)
	d := gfstest.Open(t, shared)
	if err := tool.EditSuper(d, func(sb *ondisk.Superblock) error {
		return tool.SetName(&sb.LockProto, "lock_dlm")
	}); err != nil {
		t.Fatal(err)
	}
	run("", 4, "a node may have it mounted", "-a", shared)
	run("", 1, ": 1 journal to replay, no errors.\n", "-y", shared)

	hurt := gfstest.Make(t, 64<<20, mkfs.Config{})
	d = gfstest.Open(t, hurt)
	f, err := fs.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.WriteAt([]byte{0, 0, 0, 9}, int64(f.Super.Root.Addr)<<12+52); err != nil { // di_nlink
		t.Fatal(err)
	}
	run("", 4, "has 2 links, but its link count is 9\n", "-n", hurt)
	run("", 4, "has 2 links, but its link count is 9\n", "-n", hurt)
	run("", 1, "has 2 links, but its link count is 9\n", "-y", hurt)
	run("", 0, ": no errors.\n", "-n", hurt)
	gfstest.FsckClean(t, hurt)

	newer := gfstest.Make(t, 64<<20, mkfs.Config{})
	for v, rc := range map[byte]int{0x0b: 16, 0x01: 1} { // 1803, and garbage
		if _, err := gfstest.Open(t, newer).WriteAt([]byte{0, 0, 0x07, v}, ondisk.SBOffset+24); err != nil {
			t.Fatal(err)
		}
		run("", rc, "format", "-y", newer)
	}
}

// TestFsckShort checks that no mode, including the one used at boot, modifies a device that is
// smaller than its filesystem, such as a shrunk volume.
func TestFsckShort(t *testing.T) {
	t.Parallel()
	path := gfstest.Make(t, 100<<20, mkfs.Config{RGMB: 32})
	if err := populate.Fill(gfstest.Open(t, path), 200, 1700000000); err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	const keeps = 50 << 20
	if err := os.Truncate(path, keeps); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"-p"}, {"-a"}, {"-p", "-f"}, {"-y"}, {"-n"}} {
		r := ours(t, "", "fsck.gfs2", append(args, path)...)
		if r.rc != fsckError || !strings.Contains(r.err, "the device is smaller than the filesystem") ||
			!strings.Contains(r.err, "bytes are missing") {
			t.Errorf("fsck.gfs2 %v: rc %d\n%s%s", args, r.rc, r.out, r.err)
		}
		if now, err := os.ReadFile(path); err != nil || !bytes.Equal(now, whole[:keeps]) {
			t.Fatalf("fsck.gfs2 %v has written to the device (%v)", args, err)
		}
	}
}

// TestUndo checks that a repair is rolled back byte for byte.
func TestUndo(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	hurt := gfstest.Load(t, gfstest.Dirty4096) // the journal replay is undone too
	f, err := fs.Open(gfstest.Open(t, hurt))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := gfstest.Open(t, hurt).WriteAt([]byte{0, 0, 0, 9}, int64(f.Super.Root.Addr)<<12+52); err != nil { // di_nlink
		t.Fatal(err)
	}
	read := func() string {
		b, err := os.ReadFile(hurt)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	run := func(rc int, want string, args ...string) {
		t.Helper()
		if r := ours(t, "", "fsck.gfs2", args...); r.rc != rc || !strings.Contains(r.out+r.err, want) {
			t.Errorf("fsck.gfs2 %v: rc %d, wanted %d and %q\n%s%s", args, r.rc, rc, want, r.out, r.err)
		}
	}
	before := read()
	way := filepath.Join(t.TempDir(), "way-back")
	run(1, "--undo-from "+way+" "+hurt, "-y", "--undo", way, hurt)
	run(0, "no errors", "-n", hurt)
	run(16, "exists", "-y", "--undo", way, hurt)
	run(16, "only undoes a repair", "-y", "--undo-from", way, hurt)
	run(0, "repair undone", "--undo-from", way, hurt)
	if read() != before {
		t.Error("the device is not what it was")
	}
	run(0, "no errors", "-n", "--", gfstest.Make(t, 64<<20, mkfs.Config{}))
	clean := filepath.Join(t.TempDir(), "nothing")
	run(0, "no errors", "-y", "--undo", clean, gfstest.Make(t, 64<<20, mkfs.Config{}))
	if _, err := os.Stat(clean); !os.IsNotExist(err) {
		t.Errorf("a repair of nothing left a way back: %v", err)
	}
}

// TestRefusalsWriteNothing checks the exit status and the advice of each refusal to repair.
func TestRefusalsWriteNothing(t *testing.T) {
	t.Parallel()
	const lockProto = ondisk.SBOffset + 96
	for _, c := range []struct {
		option, write string
		at            int64
		rc            int
		want          string
	}{
		{"-y", "XFSB", 0, 16, "--ignore-signatures"},
		{"-p", "\x00\x00\x00\x00", ondisk.SBOffset, 4, "repair with -y"},
		{"-p", "fsck_dlm\x00", lockProto, 4, "another check is running"},
	} {
		path := gfstest.Make(t, 64<<20, mkfs.Config{})
		if _, err := gfstest.Open(t, path).WriteAt([]byte(c.write), c.at); err != nil {
			t.Fatal(err)
		}
		before, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if r := ours(t, "", "fsck.gfs2", c.option, path); r.rc != c.rc || !strings.Contains(r.err, c.want) {
			t.Errorf("%q with %s: status %d and %q, want %d and %q", c.write, c.option, r.rc, r.err, c.rc, c.want)
		}
		if after, err := os.ReadFile(path); err != nil || !bytes.Equal(after, before) {
			t.Errorf("%q with %s: the device has changed (%v)", c.write, c.option, err)
		}
	}
}
