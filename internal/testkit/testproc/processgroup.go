package testproc

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
)

// Own returns a function that kills a process group that a child of the test deliberately left
// running, such as a daemon's workers.
//
// The caller must ensure that pgid is the group's leader. To kill the group, the caller first stops
// any process that would restart it and then calls end. alive must report whether pgid is still the
// original process and not a later one with the same ID.
func Own(_ testing.TB, pgid int, alive func() bool) (end func() error) {
	return func() error {
		if !alive() {
			return nil
		}
		if err := syscall.Kill(-pgid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("kill process group %d: %w", pgid, err)
		}
		return nil
	}
}
