package file

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/block/blocktest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// direct creates a store of size bytes in a directory that supports direct I/O.
func direct(t *testing.T, size int64) *File {
	t.Helper()
	testproc.Tier(t, testproc.System) // not every filesystem supports direct I/O
	d, err := Create(filepath.Join(t.TempDir(), "store"), size, Options{BlockSize: 4096})
	if err != nil {
		t.Fatal(err)
	}
	if !d.Direct() {
		_ = d.Close()
		t.Fatal("no direct I/O here")
	}
	return d
}

// If more requests are started than the kernel accepts, each still completes exactly once.
func TestMoreRequestsThanTheKernelAccepts(t *testing.T) {
	t.Parallel()
	const n = 3 * sharedSlots
	d := direct(t, n*4096)
	defer d.Close()
	if !d.StartsReads() {
		t.Fatal("the kernel does no asynchronous I/O here")
	}
	bufs, ends := make([]*block.Buf, n), make([]*blocktest.End, n)
	all := func(start func(i int)) {
		for i := range n {
			ends[i] = blocktest.NewEnd()
			start(i)
		}
		d.Push()
		for i, e := range ends {
			if err := e.Wait(); err != nil {
				t.Fatalf("block %d: %v", i, err)
			}
		}
	}
	mark := func(i int) []byte { return bytes.Repeat([]byte{byte(i), byte(i >> 8)}, 2048) }
	all(func(i int) {
		bufs[i] = block.Get(4096)
		copy(bufs[i].B, mark(i))
		d.StartWrite(bufs[i].B, int64(i)*4096, block.Flags(i%2)*block.FUA, ends[i])
	})
	all(func(i int) {
		clear(bufs[i].B)
		d.StartRead(bufs[i].B, int64(i)*4096, ends[i])
	})
	for i, b := range bufs {
		if !bytes.Equal(b.B, mark(i)) {
			t.Fatalf("block %d has other data", i)
		}
		b.Free()
	}
}

// A request that is started but not pushed does not block Resize or Close, and still gets its
// result.
func TestStartedAndNotPushed(t *testing.T) {
	t.Parallel()
	d := direct(t, 1<<20)
	one, two := blocktest.NewEnd(), blocktest.NewEnd()
	d.StartWrite(block.Alloc(4096), 1<<20, 0, one) // past the end
	if err := d.Resize(2 << 20); err != nil {
		t.Fatal(err)
	}
	d.Push()
	if err := one.Wait(); err != nil {
		t.Errorf("the store has grown before the push: %v", err)
	}
	d.StartRead(block.Alloc(4096), 0, two)
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d.Push()
	if err := two.Wait(); !errors.Is(err, block.ErrClosed) {
		t.Errorf("pushed behind the close: %v", err)
	}
	if d.StartsReads() {
		t.Error("a closed store starts reads")
	}
}

const forbidEnv = "BLOCKHOUSE_TEST_NO_AIO"

// If a container forbids io_setup, the store transparently falls back to threads.
func TestWithoutTheKernel(t *testing.T) {
	if os.Getenv(forbidEnv) != "" {
		forbid(t, unix.SYS_IO_SETUP)
		d := direct(t, 1<<20)
		defer d.Close()
		if d.StartsReads() {
			t.Fatal("io_setup is forbidden, and the kernel does the I/O")
		}
		w, r, b := blocktest.NewEnd(), blocktest.NewEnd(), block.Alloc(4096)
		// as if started before the lack of AIO was known
		d.StartWrite(bytes.Repeat([]byte{7}, 4096), 8192, block.FUA, w)
		d.Push()
		if err := w.Wait(); err != nil {
			t.Fatal(err)
		}
		d.StartRead(b, 8192, r)
		d.Push()
		if err := r.Wait(); err != nil || b[0] != 7 {
			t.Fatalf("%v, %d", err, b[0])
		}
		return
	}
	// This test is not parallel, because a child holds the locks of other tests' stores until its
	// exec.
	testproc.Tier(t, testproc.System) // the child process needs direct I/O
	c := exec.Command(os.Args[0], "-test.run=^TestWithoutTheKernel$", "-test.v")
	c.Env = append(os.Environ(), forbidEnv+"=1")
	c.WaitDelay = time.Minute
	if out, err := c.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Errorf("%v\n%s", err, out)
	}
}

// forbid makes a system call fail with EPERM in this process, as Docker does for some calls.
func forbid(t *testing.T, call uint32) {
	t.Helper()
	const (
		setFilter, allThreads = 1, 1
		load                  = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		equal                 = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		ret                   = unix.BPF_RET | unix.BPF_K
	)
	f := []unix.SockFilter{{Code: load}, {Code: equal, Jf: 1, K: call},
		{Code: ret, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)}, {Code: ret, K: unix.SECCOMP_RET_ALLOW}}
	p := unix.SockFprog{Len: uint16(len(f)), Filter: &f[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		t.Fatal(err)
	}
	if _, _, e := unix.Syscall(unix.SYS_SECCOMP, setFilter, allThreads, uintptr(unsafe.Pointer(&p))); e != 0 {
		t.Fatal(e)
	}
}
