package rawdev

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// A tool cannot use a file that is locked as a backing store, and a file that a tool is writing
// cannot become a backing store.
func TestServedFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "disk")
	store, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	lock := func(how int) error { return syscall.Flock(int(store.Fd()), how|syscall.LOCK_NB) }
	f, _, err := Open(path, true)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := lock(syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	for _, take := range []func(*os.File) error{Lock, Unused} {
		if err := take(f); !errors.Is(err, syscall.EBUSY) {
			t.Errorf("while it is served: %v", err)
		}
	}
	if err := errors.Join(lock(syscall.LOCK_UN), Lock(f), Unused(f)); err != nil {
		t.Errorf("afterwards: %v", err)
	}
	if err := lock(syscall.LOCK_EX); !errors.Is(err, syscall.EWOULDBLOCK) {
		t.Errorf("clusterd serves a file that is being written to: %v", err)
	}
}
