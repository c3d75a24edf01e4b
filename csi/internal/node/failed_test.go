package node

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/csi/internal/plugin"
	"github.com/blockhouse-san/blockhouse/hostdisk"
)

// serverWithWrites returns a server whose reads succeed, and whose writes return the result of write.
func serverWithWrites(write func() unix.Errno) *Server {
	s := new(fakeHost).server()
	s.access = func(_ context.Context, _ *disk, action string, _ bool) (*accessResult, error) {
		if action == actionWrite {
			return &accessResult{Errno: write()}, nil
		}
		return &accessResult{Errno: unix.ENODATA}, nil
	}
	return s
}

// While another pod has the claim, an aborted journal is a failure, and a freeze is not.
func TestFailureNextToAnotherPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &disk{State: hostdisk.State{Map: "dm-1", Number: "254:1", Connected: true}, table: []*mountinfo.Info{
			{Major: 254, Minor: 1, Mountpoint: "/staging"}, {Major: 254, Minor: 1, Mountpoint: "/pod"}}}
		for name, c := range map[string]struct {
			write  func() unix.Errno
			failed bool
		}{
			"healthy": {func() unix.Errno { return unix.ENODATA }, false},
			"aborted": {func() unix.Errno { return unix.EROFS }, true},
			"frozen":  {func() unix.Errno { time.Sleep(time.Hour); return unix.ENODATA }, false},
		} {
			s, start := serverWithWrites(c.write), time.Now()
			for range 2 { // the second call finds the blocked probe of the first
				if failed, err := s.failed(t.Context(), d, "/staging"); failed != c.failed || err != nil {
					t.Errorf("%s: got %v, %v", name, failed, err)
				}
			}
			if took := time.Since(start); took > 2*frozenTime {
				t.Errorf("%s: two checks took %v", name, took)
			}
			s.polls.Wait()
		}
	})
}

func TestNoWritableMountWhileFrozen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &disk{State: hostdisk.State{Map: "dm-1", Number: "254:1", Mount: "/staging"}, table: []*mountinfo.Info{
			{Major: 254, Minor: 1, Mountpoint: "/staging"}, {Major: 254, Minor: 1, Mountpoint: "/pod"}}}
		w, thawed := &staging{Access: plugin.Access{Filesystem: "ext4"}, dir: "/staging"}, make(chan struct{})
		s := serverWithWrites(func() unix.Errno { <-thawed; return unix.ENODATA })
		if err := s.checkNotFrozen(t.Context(), d, w); err == nil || !strings.Contains(api.AsError(err).Next, "fsfreeze -u /staging") {
			t.Errorf("frozen: got %v, want an error that advises a thaw", err)
		}
		close(thawed)
		s.polls.Wait()
		if err := s.checkNotFrozen(t.Context(), d, w); err != nil {
			t.Errorf("thawed: %v", err)
		}
		s.polls.Wait()
	})
}

func TestExitWithBlockedProbe(t *testing.T) {
	l, err := plugin.Listen(filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, terminate := context.WithCancel(t.Context())
	defer terminate()
	frozen, thaw := context.WithTimeout(t.Context(), time.Minute)
	defer thaw()
	s := serverWithWrites(func() unix.Errno {
		terminate()
		<-frozen.Done()
		return 0
	})
	_, _ = s.probe(ctx, new(disk), actionWrite) // the call ends with ctx, and its probe stays blocked
	_ = s.Serve(ctx, l)                         // gRPC may report that it was stopped before it has started
	if frozen.Err() != nil {
		t.Error("the plugin has waited for the thaw")
	}
}
