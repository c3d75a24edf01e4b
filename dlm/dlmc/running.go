package dlmc

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// ControldRuns reports whether dlm_controld drives the kernel's lock manager on this machine.
// Serve listens on the same socket, so the name of the listening process decides.
func ControldRuns() bool { return listenerOf(OrderSocket) == "dlm_controld" }

// listenerOf returns the name of the process that listens on a Unix socket, or "".
func listenerOf(address string) string {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return ""
	}
	defer func() { _ = unix.Close(fd) }()
	if unix.Connect(fd, &unix.SockaddrUnix{Name: address}) != nil {
		return ""
	}
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil || peer.Uid != uint32(os.Geteuid()) {
		return ""
	}
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", peer.Pid)) // a process that has exited has no name
	return strings.TrimSpace(string(name))
}
