package testproc

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// While the disk is dead, every call that must reach it fails. Its data is intact afterwards.
func TestFailingFS(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "disk")
	d := FailingFS(t, dir, t.TempDir())
	f, err := os.Create(filepath.Join(dir, "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write([]byte("data")); err != nil {
		t.Fatal(err)
	}

	d.Die()
	if _, err := f.WriteAt([]byte("lost"), 0); !errors.Is(err, syscall.EIO) {
		t.Errorf("write: %v", err)
	}
	if err := f.Sync(); !errors.Is(err, syscall.EIO) {
		t.Errorf("sync: %v", err)
	}
	if _, err := os.Create(filepath.Join(dir, "g")); !errors.Is(err, syscall.EIO) {
		t.Errorf("create: %v", err)
	}

	d.Repair()
	if b, err := os.ReadFile(filepath.Join(dir, "f")); string(b) != "data" {
		t.Errorf("%q, %v", b, err)
	}
}

// Child processes must not inherit the FUSE descriptor. Otherwise a killed test would leave a
// hanging mount.
func TestChildrenDoNotInheritTheDisk(t *testing.T) {
	t.Parallel()
	FailingFS(t, filepath.Join(t.TempDir(), "disk"), t.TempDir())
	out, err := exec.Command("ls", "-l", "/proc/self/fd").CombinedOutput()
	if err != nil || strings.Contains(string(out), "/dev/fuse") {
		t.Errorf("a program has %v:\n%s", err, out)
	}
}

// A backing store reads and writes adjacent sectors of its checksum file concurrently.
func TestFailingFSIsCoherent(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "disk")
	FailingFS(t, dir, t.TempDir()).Slow(time.Microsecond)
	f, err := os.Create(filepath.Join(dir, "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Truncate(4096); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for sector := range int64(8) {
		wg.Go(func() {
			b := make([]byte, 512)
			for i := range 300 {
				if _, err := f.ReadAt(b, sector*512); err != nil || b[0] != byte(i) {
					t.Errorf("sector %d holds %d after write %d: %v", sector, b[0], byte(i), err)
					return
				}
				b[0]++
				if _, err := f.WriteAt(b, sector*512); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}
