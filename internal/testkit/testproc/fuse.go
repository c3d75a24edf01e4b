package testproc

import (
	"os"
	"testing"
)

// NeedFUSE assigns the test to the system tier, and fails it if FUSE is not available.
func NeedFUSE(t testing.TB) {
	t.Helper()
	Need(t, "fusermount3")
	f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		t.Fatalf("FUSE is not available: %v", err)
	}
	_ = f.Close()
}
