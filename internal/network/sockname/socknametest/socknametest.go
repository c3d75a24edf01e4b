// Package socknametest lets tests use abstract Unix sockets as an unprivileged user.
package socknametest

import (
	"crypto/rand"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Nobody is the user ID that AsNobody uses.
const Nobody = 65534

// Name returns an abstract name that no other test or program uses.
func Name() string { return "@blockhouse-test-" + rand.Text() }

// AsNobody runs f on a thread whose effective user is Nobody, and fails the test if f fails. The
// sockets that f listens on or connects carry that user in their credentials.
func AsNobody(t testing.TB, f func() error) {
	t.Helper()
	testproc.NeedRoot(t, "to act as another user")
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		// Unlike unix.Setresuid, the raw system call changes only this thread.
		setUser := func(uid uintptr) unix.Errno {
			_, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, 0, uid, 0)
			return errno
		}
		if errno := setUser(Nobody); errno != 0 {
			done <- errno
			return
		}
		err := f()
		if setUser(0) == 0 { // Otherwise the thread exits with the goroutine.
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// Squat binds a name as Nobody until the test ends or release is called. A backlog of 0 makes the
// listen queue overflow after one connection, and a negative backlog binds without listening.
func Squat(t testing.TB, name string, backlog int) (release func()) {
	t.Helper()
	fd := -1
	release = func() {
		if fd >= 0 {
			_ = unix.Close(fd)
			fd = -1
		}
	}
	t.Cleanup(release)
	AsNobody(t, func() (err error) {
		if fd, err = unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		}
		if err = unix.Bind(fd, &unix.SockaddrUnix{Name: name}); err != nil || backlog < 0 {
			return err
		}
		return unix.Listen(fd, backlog)
	})
	return release
}
