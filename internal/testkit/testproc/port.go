package testproc

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// FreePort returns an unused TCP port of 127.0.0.1, below the range that the kernel assigns. The port is reserved
// until the test ends, so no other test, in this process or another, receives it.
func FreePort(t testing.TB) int {
	t.Helper()
	var err error
	for range 100 {
		port := 20000 + rand.IntN(12000)
		if err = reservePort(t, port); err == nil {
			return port
		}
	}
	t.Fatalf("find a free port: %v", err)
	return 0
}

// reservePort returns an error if another test has reserved the port or a process listens on it. The reservation is
// an abstract Unix socket, which belongs to the network namespace like the port and leaves no file behind.
func reservePort(t testing.TB, port int) error {
	claim, err := net.ListenPacket("unixgram", "@blockhouse-test-port-"+strconv.Itoa(port))
	if err != nil {
		return err
	}
	if err := probePort(port); err != nil {
		return errors.Join(err, claim.Close())
	}
	t.Cleanup(func() { _ = claim.Close() })
	return nil
}

// probePort binds the port without listening on it. A child process holds a copy of every socket between fork and
// exec, and the copy of a listener would block the caller's own listener.
func probePort(port int) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err == nil {
		err = unix.Bind(fd, &unix.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}})
	}
	return errors.Join(err, unix.Close(fd))
}

// FreeAddr returns 127.0.0.1 with a FreePort. A test that closes a port and then opens it again, or
// expects it to stay closed, needs such an address. The kernel reuses the ports that it assigns.
func FreeAddr(t testing.TB) string {
	t.Helper()
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(FreePort(t)))
}
