package control

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// TestLargestFile checks that the detected size is the real limit, and that the probe leaves no
// file behind.
func TestLargestFile(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.System) // not every filesystem supports O_TMPFILE
	dir := t.TempDir()
	n := largestFile(dir)
	if n == 0 {
		t.Fatal("the file system of the temporary directory has no files without a name")
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
	p := filepath.Join(dir, "f")
	if err := errors.Join(os.WriteFile(p, nil, 0o600), os.Truncate(p, n)); err != nil {
		t.Errorf("a file of the largest size: %v", err)
	}
	if err := os.Truncate(p, n+4096); n < volumes.MaxSize && !errors.Is(err, unix.EFBIG) {
		t.Errorf("the largest file has %d bytes, and one of 4096 more is made: %v", n, err)
	}
	if largestFile(filepath.Join(dir, "none")) != 0 {
		t.Error("a folder that is not there has a limit")
	}
}

// TestDeletedVolumesUseSpace checks that the space of deleted volumes includes all of their files
// and no others.
func TestDeletedVolumesUseSpace(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "a.snap"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a.img", "a.rep", "a.snap/1.data", "b.img", "other.img"} {
		if err := os.WriteFile(filepath.Join(dir, name), make([]byte, 64<<10), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got := allocatedWithSnapshots(dir, func(id string) bool { return id == "a" || id == "b" || id == "erased" })
	if len(got) != 2 || got["b"] < 64<<10 || got["a"]/got["b"] != 3 {
		t.Errorf("deleted volumes take %v", got)
	}
}
