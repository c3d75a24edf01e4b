package testproc

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
)

// Own makes the test binary responsible for a process group that one of its children deliberately
// left running, such as a daemon's workers. The group is killed if the test binary dies.
//
// The caller must ensure that pgid is the group's leader. To kill the group, the caller first stops
// any process that would restart it and then calls end. alive must report whether pgid is still the
// original process and not a later one with the same ID.
func Own(t testing.TB, pgid int, alive func() bool) (end func() error) {
	t.Helper()
	if err := reaperStart(); err != nil {
		t.Fatalf("register process group %d for cleanup: %v", pgid, err)
	}
	if err := reaperAdd(pgid); err != nil {
		t.Fatalf("register process group %d for cleanup: %v", pgid, err)
	}
	return func() error {
		defer reaperDel(pgid)
		if !alive() {
			return nil
		}
		if err := syscall.Kill(-pgid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("kill process group %d: %w", pgid, err)
		}
		return nil
	}
}
