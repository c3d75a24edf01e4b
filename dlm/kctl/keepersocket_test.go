package kctl

import (
	"errors"
	"io"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname"
	"github.com/blockhouse-san/blockhouse/internal/network/sockname/socknametest"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// runKeeper serves one connection from dial on the keeper's sockets.
func runKeeper(t *testing.T, name string, dial func(string) (*net.UnixConn, error)) {
	t.Helper()
	s, err := listenAsKeeper(name)
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	if _, err := listenAsKeeper(name); err == nil {
		t.Error("a second keeper has started")
	}
	c, err := dial(name)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := s.serve(t.Context(), func(c *net.UnixConn) bool {
		_, err := c.Write([]byte("hello"))
		return err == nil
	}); err != nil {
		t.Error(err)
	}
	if b, err := io.ReadAll(c); string(b) != "hello" {
		t.Errorf("the keeper sent %q: %v", b, err)
	}
}

func TestAnotherUserCannotPoseAsTheKeeper(t *testing.T) {
	t.Parallel()
	name := socknametest.Name()
	socknametest.Squat(t, name, 0)
	for range 2 { // The second attempt finds the listen queue full.
		if _, err := dialKeeper(name); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("got %v, want no keeper", err)
		}
	}
	runKeeper(t, name, dialKeeper)
}

func TestKeepersAndWorkersOfRelease020(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "the keeper runs as root")
	name := socknametest.Name()
	runKeeper(t, name, sockname.DialRoot) // An old worker knows only the abstract name.

	name = socknametest.Name()
	old, err := net.Listen("unix", name)
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	c, err := dialKeeper(name)
	if err != nil {
		t.Fatalf("the old keeper was not found: %v", err)
	}
	_ = c.Close()
	if _, err := listenAsKeeper(name); err == nil {
		t.Error("a keeper has started next to the old one")
	}
}
