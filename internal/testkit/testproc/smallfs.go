package testproc

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

// SmallFS mounts a tmpfs of the given size, such as "64m", at dir until the test ends. It assigns
// the test to the system tier.
func SmallFS(t testing.TB, dir, size string) {
	t.Helper()
	NeedRoot(t, "to mount a tmpfs")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("small", dir, "tmpfs", 0, "size="+size); err != nil {
		t.Fatalf("mount a tmpfs at %s: %v", dir, err)
	}
	t.Cleanup(func() {
		// Unmount lazily, because processes that are stopped after this cleanup still use the
		// filesystem.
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
