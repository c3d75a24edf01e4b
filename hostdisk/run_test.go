package hostdisk

import (
	"context"
	"errors"
	"testing"
	"time"
)

// umount on a disk without a path cannot be interrupted by any signal. The caller must still get a
// result.
func TestUnkillableProcess(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	ends := make(chan struct{})
	defer close(ends)
	said := make(chan error, 1)
	go func() { said <- await(ctx, func() error { <-ends; return nil }) }()
	select {
	case err := <-said:
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v", err)
		}
	case <-time.After(30 * time.Second):
		t.Error("it waits for the program")
	}
}
