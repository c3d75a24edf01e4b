package lease

import (
	"net"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/multihome"
)

// congested reports whether at least two packets on c are unacknowledged. TCP retransmits at
// constant intervals while fewer than four packets are in flight (thin streams in tcp(7), which
// raftlog enables), and backs off exponentially with more. So sending more data would not get it
// there sooner, and would delay everything.
func congested(c net.Conn) bool {
	for {
		in, ok := c.(interface{ NetConn() net.Conn }) // unwrap TLS
		if !ok {
			break
		}
		c = in.NetConn()
	}
	tc := multihome.Socket(c)
	if tc == nil {
		return false
	}
	raw, err := tc.SyscallConn()
	if err != nil {
		return false
	}
	full := false
	_ = raw.Control(func(fd uintptr) {
		if i, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			full = i.Unacked >= 2
		}
	})
	return full
}
