package fusefile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/bytewise"
	"github.com/blockhouse-san/blockhouse/block/fault"
	"github.com/blockhouse-san/blockhouse/block/mem"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// envVictim makes the test binary mount a file at the given path and wait to be killed.
const envVictim = "FUSEFILE_VICTIM"

func TestMain(m *testing.M) {
	if path := os.Getenv(envVictim); path != "" {
		d, err := mem.New(1<<20, 512)
		if err == nil {
			_, err = Mount(path, Options{Device: bytewise.New(d)})
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		fmt.Println("mounted")
		select {}
	}
	goleak.VerifyTestMain(m)
}

func memory(t *testing.T, size int64, bs int) *mem.Mem {
	t.Helper()
	m, err := mem.New(size, bs)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func mounted(t *testing.T, d block.Device) *File {
	t.Helper()
	testproc.NeedFUSE(t)
	f, err := Mount(filepath.Join(t.TempDir(), "disk"),
		Options{Device: bytewise.New(d), Source: `vol,1\`, Logger: zaptest.NewLogger(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { end(t, f) })
	return f
}

func end(t *testing.T, f *File) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if err := f.Close(ctx); err != nil {
		t.Error(err)
	}
	if _, err := os.Lstat(f.path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("after the end something is left: %v", err)
	}
}

func open(t *testing.T, f *File, flags int) *os.File {
	t.Helper()
	o, err := os.OpenFile(f.path, flags, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = o.Close() })
	return o
}

// TestFile checks that several open descriptors can read and write arbitrary byte ranges, with or
// without the page cache, and see each other's writes immediately.
func TestFile(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	f := mounted(t, memory(t, size, 4096))
	st, err := os.Stat(f.path)
	if err != nil || st.Size() != size || st.Mode() != 0o600 {
		t.Fatalf("%v, %v", st, err)
	}
	a, b, direct := open(t, f, os.O_RDWR), open(t, f, os.O_RDWR), open(t, f, os.O_RDWR|unix.O_DIRECT)
	model, r := make([]byte, size), rand.New(rand.NewPCG(1, 2))
	for k := range 400 {
		off, n := r.Int64N(size), r.Int64N(20000)+1
		w, rd := a, b
		switch k % 3 {
		case 0:
			w, off, n = direct, off/4096*4096, 8192
		case 1:
			w, rd = b, a
		}
		p := block.Alloc(int(min(n, size-off)))
		for i := range p {
			p[i] = byte(k)
		}
		copy(model[off:], p)
		got := make([]byte, len(p))
		if _, err := w.WriteAt(p, off); err != nil {
			t.Fatalf("write %d at %d: %v", len(p), off, err)
		}
		if _, err := rd.ReadAt(got, off); err != nil || !bytes.Equal(got, p) {
			t.Fatalf("another reader does not see the write at %d: %v", off, err)
		}
	}
	if got, err := io.ReadAll(a); err != nil || !bytes.Equal(got, model) {
		t.Errorf("%d bytes of the whole file differ from %d, %v", len(got), size, err)
	}
}

// TestEnd checks that the file has the size of the disk, and that it can be neither written past
// its end nor resized.
func TestEnd(t *testing.T) {
	t.Parallel()
	d := memory(t, 1<<20, 512)
	f := mounted(t, d)
	o := open(t, f, os.O_RDWR)
	if n, err := unix.Pwrite(int(o.Fd()), make([]byte, 1000), 1<<20-500); n != 500 || err != nil {
		t.Errorf("a write over the end: %d, %v", n, err)
	}
	if _, err := o.WriteAt([]byte{1}, 1<<20); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a write behind the end: %v", err)
	}
	if n, err := o.ReadAt(make([]byte, 1000), 1<<20-500); n != 500 || !errors.Is(err, io.EOF) {
		t.Errorf("a read over the end: %d, %v", n, err)
	}
	if err := errors.Join(o.Truncate(1<<20), os.Chtimes(f.path, time.Time{}, time.Now())); err != nil {
		t.Errorf("what changes nothing: %v", err)
	}
	for what, err := range map[string]error{"shorter": o.Truncate(5), "longer": o.Truncate(2 << 20), "chmod": o.Chmod(0o666)} {
		if err == nil {
			t.Errorf("%s: no error", what)
		}
	}
	if _, err := o.WriteAt([]byte("here"), 0); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 4)
	if _, err := open(t, f, os.O_RDWR|os.O_TRUNC|os.O_CREATE).ReadAt(got, 0); err != nil || string(got) != "here" {
		t.Errorf("O_TRUNC took something away: %q, %v", got, err)
	}
	if err := d.Resize(2 << 20); err != nil {
		t.Fatal(err)
	}
	if n, err := o.Seek(0, io.SeekEnd); n != 2<<20 || err != nil {
		t.Errorf("the disk grew, and its file has %d bytes, %v", n, err)
	}
	if _, err := o.WriteAt(got, 2<<20-4); err != nil {
		t.Errorf("its new end: %v", err)
	}
}

// TestDurable checks that writes with fsync, O_DSYNC or RWF_DSYNC survive a power failure.
func TestDurable(t *testing.T) {
	t.Parallel()
	m := memory(t, 1<<20, 512)
	cut := fault.NewPowerCut(m)
	f := mounted(t, cut)
	o, sync := open(t, f, os.O_RDWR), open(t, f, os.O_RDWR|unix.O_DSYNC)
	write := func(o *os.File, n byte) {
		t.Helper()
		if _, err := o.WriteAt([]byte{n}, int64(n)*512); err != nil {
			t.Fatal(err)
		}
	}
	write(o, 1)
	if err := o.Sync(); err != nil {
		t.Fatal(err)
	}
	write(sync, 2)
	if _, err := unix.Pwritev2(int(o.Fd()), [][]byte{{3}}, 3*512, unix.RWF_DSYNC); err != nil {
		t.Fatal(err)
	}
	write(o, 4)
	if err := cut.Cut(func(int64, int) int { return 0 }); err != nil {
		t.Fatal(err)
	}
	p := make([]byte, 5*512)
	if err := m.ReadAt(t.Context(), p, 0); err != nil || p[512] != 1 || p[1024] != 2 || p[1536] != 3 {
		t.Errorf("lost with the power: %d %d %d, %v", p[512], p[1024], p[1536], err)
	}
	if p[2048] == 4 {
		t.Error("the cut lost nothing: this test proves nothing")
	}
}

// TestHoles checks that punched holes are deallocated, read as zeroes, and are reported as holes.
func TestHoles(t *testing.T) {
	t.Parallel()
	d := memory(t, 1<<20, 4096)
	f := mounted(t, d)
	o := open(t, f, os.O_RDWR)
	if _, err := o.WriteAt(bytes.Repeat([]byte{1}, 64<<10), 0); err != nil {
		t.Fatal(err)
	}
	fd := int(o.Fd())
	if err := unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 4000, 8288); err != nil { // up to 12288
		t.Fatal(err)
	}
	if err := unix.Fallocate(fd, unix.FALLOC_FL_ZERO_RANGE, 32<<10, 5000); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 64<<10)
	want := bytes.Repeat([]byte{1}, 64<<10)
	clear(want[4000:12288])
	clear(want[32<<10:][:5000])
	if _, err := o.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the zeroes are elsewhere: %v", err)
	}
	for _, x := range []struct {
		whence    int
		off, want int64
	}{{unix.SEEK_DATA, 0, 0}, {unix.SEEK_HOLE, 100, 4096}, {unix.SEEK_DATA, 5000, 12288}, {unix.SEEK_HOLE, 12288, 64 << 10}} {
		if n, err := unix.Seek(fd, x.off, x.whence); n != x.want || err != nil {
			t.Errorf("lseek %d from %d: %d, want %d, %v", x.whence, x.off, n, x.want, err)
		}
	}
	if _, err := unix.Seek(fd, 64<<10, unix.SEEK_DATA); !errors.Is(err, unix.ENXIO) {
		t.Errorf("data behind the last: %v", err)
	}
	for what, err := range map[string]error{
		"reserving":      unix.Fallocate(fd, 0, 0, 4096),
		"behind the end": unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 1<<20, 4096),
	} {
		if err == nil {
			t.Errorf("%s: no error", what)
		}
	}
}

// TestErrors checks that device errors become the errors that a block device would return.
func TestErrors(t *testing.T) {
	t.Parallel()
	d := fault.New(memory(t, 1<<20, 512))
	f := mounted(t, d)
	o := open(t, f, os.O_RDWR)
	for err, want := range map[error]error{block.ErrNoSpace: unix.ENOSPC, block.ErrMedium: unix.EIO,
		block.ErrReadOnly: unix.EROFS, block.ErrUnreachable: unix.EIO} {
		d.Set(fault.Rule{Ops: fault.Any, Err: err})
		_, werr := o.WriteAt([]byte{1}, 0)
		_, rerr := o.ReadAt(make([]byte, 512), 0)
		for what, got := range map[string]error{"write": werr, "read": rerr, "fsync": o.Sync()} {
			if !errors.Is(got, want) {
				t.Errorf("%v: %s said %v", err, what, got)
			}
		}
	}
	d.Set()
}

func TestReadOnly(t *testing.T) {
	t.Parallel()
	testproc.NeedFUSE(t)
	f, err := Mount(filepath.Join(t.TempDir(), "disk"), Options{Device: bytewise.New(memory(t, 1<<20, 512)), ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer end(t, f)
	if o, err := os.OpenFile(f.path, os.O_RDWR, 0); err == nil {
		_ = o.Close()
		t.Error("opened for writing")
	}
	if b, err := os.ReadFile(f.path); len(b) != 1<<20 || err != nil {
		t.Errorf("%d bytes, %v", len(b), err)
	}
}

// TestAlone checks that only the owner can open the file.
func TestAlone(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to switch to another user")
	testproc.NeedFUSE(t)
	dir, err := os.MkdirTemp("", "alone")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	f, err := Mount(filepath.Join(dir, "disk"), Options{Device: bytewise.New(memory(t, 1<<20, 512))})
	if err != nil {
		t.Fatal(err)
	}
	defer end(t, f)
	cmd := exec.Command("head", "-c1", f.path)
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "Permission denied") {
		t.Errorf("another user: %q, %v", out, err)
	}
}

// TestTaken checks that Mount neither covers nor changes something that already occupies the path.
func TestTaken(t *testing.T) {
	t.Parallel()
	f := mounted(t, memory(t, 1<<20, 512))
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	if err := os.WriteFile(data, []byte("precious"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{dir, data, f.path} {
		if _, err := Mount(path, Options{Device: bytewise.New(memory(t, 1<<20, 512))}); !errors.Is(err, ErrTaken) {
			t.Errorf("%s: %v", path, err)
		}
	}
	if b, err := os.ReadFile(data); string(b) != "precious" {
		t.Errorf("%q, %v", b, err)
	}
	if _, err := Mount(filepath.Join(dir, "no", "disk"),
		Options{Device: bytewise.New(memory(t, 1<<20, 512))}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a folder that there is not: %v", err)
	}

	empty := filepath.Join(dir, "empty")
	if err := os.WriteFile(empty, nil, 0o640); err != nil {
		t.Fatal(err)
	}
	g, err := Mount(empty, Options{Device: bytewise.New(memory(t, 1<<20, 512))})
	if err != nil {
		t.Fatal(err)
	}
	if err := g.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if st, err := os.Stat(empty); err != nil || st.Mode() != 0o640 {
		t.Errorf("an empty file that was there before: %v, %v", st, err)
	}
}

// TestHasty checks an application that does not wait for the mount. It cannot read the placeholder,
// and data that it writes there is neither lost nor mistaken for a write to the disk.
func TestHasty(t *testing.T) {
	testproc.NeedFUSE(t)
	fusermount, err := exec.LookPath("fusermount3")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	path, seen := filepath.Join(dir, "disk"), filepath.Join(dir, "seen")
	hasty := fmt.Sprintf("#!/bin/sh\ncase $* in *auto_unmount*) stat -c %%a %[1]s >%[2]s; printf precious >>%[1]s ;; "+
		"esac\nexec %[3]s \"$@\"\n",
		path, seen, fusermount)
	if err := os.WriteFile(filepath.Join(dir, "fusermount3"), []byte(hasty), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))

	f, err := Mount(path, Options{Device: bytewise.New(memory(t, 1<<20, 512))})
	if err == nil {
		defer f.Close(t.Context())
	}
	if !errors.Is(err, ErrTaken) {
		t.Errorf("something was written: %v", err)
	}
	if b, err := os.ReadFile(path); string(b) != "precious" {
		t.Errorf("what was written: %.20q, %v", b, err)
	}
	if mode, err := os.ReadFile(seen); string(mode) != "200\n" {
		t.Errorf("before the mount the file has the mode %q, %v", mode, err)
	}
}

// TestNoFUSE checks that the error names the missing component.
func TestNoFUSE(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	_, err := Mount(filepath.Join(t.TempDir(), "disk"), Options{Device: bytewise.New(memory(t, 1<<20, 512))})
	if !errors.Is(err, ErrNoFUSE) || !strings.Contains(err.Error(), "apt install fuse3") {
		t.Error(err)
	}
}

// TestBusy checks that an application that still has the file open after Close gets errors and no
// acknowledgment.
func TestBusy(t *testing.T) {
	t.Parallel()
	testproc.NeedFUSE(t)
	d := memory(t, 1<<20, 512)
	f, err := Mount(filepath.Join(t.TempDir(), "disk"), Options{Device: bytewise.New(d)})
	if err != nil {
		t.Fatal(err)
	}
	o := open(t, f, os.O_RDWR)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := f.Close(ctx); err == nil || !strings.Contains(err.Error(), "still open") {
		t.Errorf("%v", err)
	}
	if _, err := o.WriteAt([]byte{1}, 0); err == nil {
		t.Error("a write was acknowledged after the end")
	}
	_ = o.Close()
	<-f.Done()
}

// TestKilled checks that a killed process leaves neither a dead mount nor a file that could be
// mistaken for the disk.
func TestKilled(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "because fusermount3 leaves the mount of a killed ordinary user in place")
	testproc.NeedFUSE(t)
	path := filepath.Join(t.TempDir(), "disk")
	victim := testproc.Start(t, testproc.Spec{Name: "victim", Args: []string{os.Args[0]}, Env: []string{envVictim + "=" + path}})
	victim.MustWaitFor(t, "mounted", 20*time.Second)
	if st, err := os.Stat(path); err != nil || st.Size() != 1<<20 {
		t.Fatalf("%v, %v", st, err)
	}
	if err := syscall.Kill(victim.PID(), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the file is empty after the kill", 20*time.Second, func() (bool, string) {
		st, err := os.Stat(path)
		return err == nil && st.Size() == 0 && st.Mode() == 0, fmt.Sprint(st, err)
	})
	held, err := os.Open(path) // only root can open it
	if err == nil {
		err = unix.Flock(int(held.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		time.AfterFunc(dying/10, func() { _ = held.Close() }) // simulates a process that is still exiting
	}
	t.Log("held for a moment:", err)
	f, err := Mount(path, Options{Device: bytewise.New(memory(t, 1<<20, 512))})
	if err != nil {
		t.Fatalf("mounted again: %v", err)
	}
	end(t, f)
}
