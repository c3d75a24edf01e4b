package supervisor

import (
	"context"
	"net"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// A supervisor that is killed after it has created its socket, but before it has responded, does
// not count as lost.
func TestInterruptedBeginLeavesNoLostSupervisor(t *testing.T) {
	t.Parallel()
	h := Holder{Dir: filepath.Join(t.TempDir(), "s")}
	ctx, cancel := context.WithCancel(t.Context())
	go func() { // creates the socket in place of the supervisor, once Begin has created the directory
		defer cancel()
		for t.Context().Err() == nil {
			if ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(h.Dir, socketName), Net: "unix"}); err == nil {
				ln.SetUnlinkOnClose(false)
				_ = ln.Close()
				return
			}
			time.Sleep(time.Millisecond)
		}
	}()
	if err := h.Begin(ctx, exec.Command("sleep", "600"), nil); err == nil {
		t.Fatal("a holder that never answers has begun")
	}
	if left, err := h.End(t.Context()); err != nil || len(left) > 0 {
		t.Errorf("End returns %v, %v", left, err)
	}
}
