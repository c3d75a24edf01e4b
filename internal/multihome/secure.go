package multihome

import (
	"context"
	"crypto/tls"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// KeepAlive returns a function for Prepare that makes a connection fail when the peer's kernel stops
// responding. An idle connection is probed once a second, and fails after the given number of
// probes. If silence is not 0, the connection fails when data or probes stay unacknowledged for that
// long (TCP_USER_TIMEOUT).
func KeepAlive(probes int, silence time.Duration) func(socket net.Conn) net.Conn {
	return func(socket net.Conn) net.Conn {
		// Errors are ignored, because the options only shorten the time until a failure is detected.
		tcp := Socket(socket)
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: probes})
		if raw, err := tcp.SyscallConn(); err == nil && silence > 0 {
			_ = raw.Control(func(fd uintptr) {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(silence.Milliseconds()))
			})
		}
		return socket
	}
}

// Handshake starts TLS as the client of a connection from Dial or Prepare. It closes the connection
// if the handshake fails.
func Handshake(ctx context.Context, c net.Conn, conf *tls.Config) (*tls.Conn, error) {
	secured := tls.Client(c, conf)
	if err := secured.HandshakeContext(ctx); err != nil {
		_ = c.Close()
		return nil, err
	}
	return secured, nil
}
