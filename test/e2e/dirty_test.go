package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// unwritten returns how many pages of a file a power cut would lose.
func unwritten(t *testing.T, file string) uint64 {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var s unix.Cachestat_t
	err = unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &s, 0)
	if errors.Is(err, unix.ENOSYS) { // before Linux 6.5
		return dirtyInMapping(t, f)
	}
	if err != nil {
		t.Fatalf("cachestat %s: %v", file, err)
	}
	return s.Dirty + s.Writeback
}

// dirtyInMapping maps the file and returns the number of dirty pages that /proc/self/smaps
// reports for the mapping. Unlike cachestat, it does not count pages that are being written.
func dirtyInMapping(t *testing.T, f *os.File) uint64 {
	t.Helper()
	info, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}
	mapped, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED|unix.MAP_POPULATE)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Munmap(mapped) }()
	smaps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		t.Fatal(err)
	}
	pattern := fmt.Sprintf(`(?ms)^0*%x-.*?^Shared_Dirty: +(\d+) kB.*?^Private_Dirty: +(\d+) kB`,
		uintptr(unsafe.Pointer(&mapped[0])))
	match := regexp.MustCompile(pattern).FindSubmatch(smaps)
	if match == nil {
		t.Fatalf("/proc/self/smaps does not list the mapping of %s", f.Name())
	}
	var pages uint64
	for _, field := range match[1:] {
		kib, err := strconv.ParseUint(string(field), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		pages += kib << 10 / uint64(os.Getpagesize())
	}
	return pages
}

// TestDirtyInMapping checks the method for old kernels on every kernel.
func TestDirtyInMapping(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.System) // the temporary directory must be on a disk
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	// The kernel may write the pages back at any moment, so write until some are still dirty.
	testwait.Until(t, "a page is dirty after a buffered write", time.Minute, func() bool {
		if _, err := f.WriteAt(make([]byte, 16*os.Getpagesize()), 0); err != nil {
			t.Fatal(err)
		}
		return dirtyInMapping(t, f) > 0
	})
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
	if n := dirtyInMapping(t, f); n != 0 {
		t.Errorf("%d pages are dirty after fsync; TMPDIR must be on a disk", n)
	}
}
