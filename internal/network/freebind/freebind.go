// Package freebind opens ports on addresses that the machine may not have yet. A node must start
// while one of its cables is out, and such a port works as soon as its address appears.
package freebind

import (
	"context"
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// Control is a net.ListenConfig.Control function that allows a bind to a missing IPv4 or IPv6 address.
func Control(_, _ string, c syscall.RawConn) error {
	// If the kernel refuses the option, the bind still succeeds for an address that is present.
	return c.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
}

// Listen opens the TCP port addr, even if the machine does not have its address.
func Listen(ctx context.Context, addr string) (net.Listener, error) {
	return (&net.ListenConfig{Control: Control}).Listen(ctx, "tcp", addr)
}

// Missing reports whether the machine does not have the address of addr, which is HOST:PORT. A
// wildcard is never missing. It tries a bind, because a list of the interfaces would omit most
// loopback addresses, and would wait while the kernel reconfigures a link.
func Missing(ctx context.Context, addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "" || net.ParseIP(host).IsUnspecified() {
		return false
	}
	c, err := (&net.ListenConfig{}).ListenPacket(ctx, "udp", net.JoinHostPort(host, "0"))
	if err == nil {
		_ = c.Close()
	}
	return errors.Is(err, unix.EADDRNOTAVAIL)
}
