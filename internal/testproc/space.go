package testproc

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

// SmallFS puts a file system of size (as "64m") at dir for the time of the test. It assigns the
// test to the system tier.
func SmallFS(t testing.TB, dir, size string) {
	t.Helper()
	NeedRoot(t, "to mount a tmpfs")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("small", dir, "tmpfs", 0, "size="+size); err != nil {
		t.Fatalf("a file system of its own for %s cannot be mounted: %v", dir, err)
	}
	t.Cleanup(func() {
		// Processes that end later than this still hold it.
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", dir, err)
		}
	})
}

// Fill writes a file until there is no space left.
func Fill(path string) error {
	w, err := os.Create(path)
	if err != nil {
		return err
	}
	defer w.Close()
	for b := make([]byte, 1<<20); ; {
		if _, err := w.Write(b); err != nil {
			if !errors.Is(err, syscall.ENOSPC) {
				return err
			}
			if len(b) == 1 {
				return nil
			}
			b = b[:len(b)/2]
		}
	}
}
