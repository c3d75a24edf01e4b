// Package sockname listens on Unix sockets and identifies their peers.
//
// Any local user can bind an abstract name. So the package checks who listens on a name, and it
// backs the names that serve as root's locks with files that other users cannot create.
package sockname

import (
	"errors"
	"fmt"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Peer returns the credentials of the process at the other end of a Unix socket.
func Peer(c net.Conn) (cred *unix.Ucred, err error) {
	socket, ok := c.(*net.UnixConn)
	if !ok {
		return nil, fmt.Errorf("identify the peer: %T is not a Unix socket", c)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return nil, err
	}
	controlErr := raw.Control(func(fd uintptr) {
		cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	return cred, errors.Join(controlErr, err)
}

// PeerPID returns the ID of the process at the other end of a Unix socket, or 0 if it is unknown.
func PeerPID(c net.Conn) int {
	cred, err := Peer(c)
	if err != nil {
		return 0
	}
	return int(cred.Pid)
}

// IsRoot reports whether the process at the other end of a connection runs as root.
func IsRoot(c *net.UnixConn) bool {
	cred, err := Peer(c)
	return err == nil && cred.Uid == 0
}

// Owner returns the credentials of the process that listens on a socket. It fails if no process
// listens or if the listen queue is full.
func Owner(address string) (*unix.Ucred, error) {
	c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: address, Net: "unix"})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return Peer(c)
}

// DialRoot connects to a socket on which root listens. If another user listens, the error is
// ECONNREFUSED, as it is without a listener.
func DialRoot(address string) (*net.UnixConn, error) {
	c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: address, Net: "unix"})
	if err != nil {
		return nil, err
	}
	if !IsRoot(c) {
		_ = c.Close()
		return nil, fmt.Errorf("connect to %s: the listener does not run as root: %w", address, syscall.ECONNREFUSED)
	}
	return c, nil
}
