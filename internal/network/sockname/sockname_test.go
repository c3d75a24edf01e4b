package sockname

import (
	"errors"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/network/sockname/socknametest"
)

func wantHeld(t *testing.T, name string) {
	t.Helper()
	var held *HeldError
	if _, err := Acquire(name, nil); !errors.As(err, &held) || held.PID != os.Getpid() {
		t.Errorf("got %v, want a lock held by this process", err)
	}
}

func TestAnotherUserCannotBlockRoot(t *testing.T) {
	t.Parallel()
	for _, backlog := range []int{-1, 0, 16} {
		name := socknametest.Name()
		release := socknametest.Squat(t, name, backlog)
		if _, err := DialRoot(name); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("backlog %d: DialRoot: %v", backlog, err)
		}
		l, err := Acquire(name, nil)
		if err != nil {
			t.Fatalf("backlog %d: %v", backlog, err)
		}
		wantHeld(t, name)
		release()
		wantHeld(t, name) // The name is free now, but the lock is not.
		if err := l.Close(); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(Path(name, ".lock")); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the lock file remains: %v", err)
		}
	}
}

// Release 0.2.0 only binds the name. Each release must see the lock of the other.
func TestLocksOfOlderReleases(t *testing.T) {
	t.Parallel()
	name := socknametest.Name()
	old, err := net.Listen("unix", name)
	if err != nil {
		t.Fatal(err)
	}
	wantHeld(t, name)
	_ = old.Close()
	l, err := Acquire(name, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if _, err := net.Listen("unix", name); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("an older release gets %v", err)
	}
}

// Release 0.2.0 never accepts on the name of a lock, so each check of the lock stays in its listen
// queue. The lock still counts when that queue is full.
func TestLockOfAnOlderReleaseWithAFullQueue(t *testing.T) {
	t.Parallel()
	name := socknametest.Name()
	fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(fd)
	if err := errors.Join(syscall.Bind(fd, &syscall.SockaddrUnix{Name: name}), syscall.Listen(fd, 0)); err != nil {
		t.Fatal(err)
	}
	for attempt := range 3 {
		var held *HeldError
		if l, err := Acquire(name, nil); !errors.As(err, &held) {
			t.Errorf("attempt %d: got %v, want a held lock", attempt, err)
			if err == nil {
				_ = l.Close()
			}
		}
	}
}
