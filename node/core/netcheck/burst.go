package netcheck

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// A burst measures a link with TCP, so it takes the same path and has the same segment size as real
// traffic. It sends the beginning of a request, first a few bytes and then more than a jumbo frame, and
// resets the connection. The server therefore does no work, and all measurements are those of the two
// kernels, which a busy process does not distort.

const (
	// burstSize is the size of a burst. It is the most that an incomplete iSCSI login request can have.
	burstSize = loginHeader + loginAHS + loginData - 1
	// burstHead is the size of the small packet. The rest exceeds one segment at an MTU of 9216.
	burstHead = 16

	loginHeader = 48
	loginAHS    = 255 * 4
	loginData   = 8192
)

// burst is the result of one probe.
type burst struct {
	local     string        // local is the IP address of this end
	silent    bool          // silent is set if not even small packets passed
	stuck     bool          // stuck is set if small packets passed, but no byte of a full-size packet
	repeated  bool          // repeated is set if a packet was lost and retransmitted
	congested bool          // congested is set if bulk data may have caused the losses
	rtt       time.Duration // rtt is the shortest round trip
	segment   int           // segment is the size of the data in a full-size packet
}

// burstFor returns the incomplete request for a kind of port.
func burstFor(what string) []byte {
	b := make([]byte, burstSize)
	if what == "iscsi" {
		b[0] = 0x43 // an immediate Login Request
		binary.BigEndian.PutUint32(b[4:], loginAHS/4<<24|loginData)
		return b
	}
	// This is one TLS record with the first part of a longer ClientHello.
	const recordHeader = 5
	copy(b, []byte{22, 3, 1})
	binary.BigEndian.PutUint16(b[3:], burstSize-recordHeader)
	binary.BigEndian.PutUint32(b[recordHeader:], 1<<24|2*burstSize)
	return b
}

// sendBurst probes a port. A port that refuses or closes the connection shows no fault of the link.
func sendBurst(ctx context.Context, addr string, request []byte, timeout time.Duration) (b burst) {
	conn, err := (&net.Dialer{Timeout: max(timeout, probeTimeout)}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return burst{silent: os.IsTimeout(err) || errors.Is(err, unix.EHOSTUNREACH) || errors.Is(err, unix.ENETUNREACH)}
	}
	c := conn.(*net.TCPConn)
	defer c.Close()
	_ = c.SetLinger(0)
	b.local, _, _ = net.SplitHostPort(c.LocalAddr().String())
	head := deliver(ctx, c, request[:burstHead], timeout)
	if head == nil {
		return b
	}
	if b.silent = head.Unacked > 0; b.silent {
		return b
	}
	if all := deliver(ctx, c, request[burstHead:], timeout); all != nil {
		b.stuck, b.repeated = all.Bytes_acked == head.Bytes_acked, all.Total_retrans > all.Dsack_dups
		b.rtt, b.segment = time.Duration(all.Min_rtt)*time.Microsecond, min(int(all.Snd_mss), len(request)-burstHead)
	}
	return b
}

// deliver sends data, and returns the state of the connection once the peer has acknowledged all of it,
// or after timeout. It returns nil if the connection has ended.
func deliver(ctx context.Context, c *net.TCPConn, data []byte, timeout time.Duration) (info *unix.TCPInfo) {
	end := time.Now().Add(timeout)
	raw, err := c.SyscallConn()
	if err != nil || c.SetWriteDeadline(end) != nil {
		return nil
	}
	if _, err = c.Write(data); err != nil {
		return nil
	}
	backoff := retry.Backoff{First: time.Millisecond, Max: 100 * time.Millisecond}
	for ctx.Err() == nil {
		late := time.Now().After(end) // before the state is read, in case this process is paused in between
		failed := raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO) })
		if failed != nil || err != nil || info.State != unix.BPF_TCP_ESTABLISHED {
			return nil
		}
		if late || info.Unacked == 0 && info.Notsent_bytes == 0 {
			return info
		}
		time.Sleep(backoff.Next())
	}
	return nil
}

// DropsLargePackets reports whether small packets reach a TLS port and full-size packets repeatedly do not.
func DropsLargePackets(ctx context.Context, addr string) bool {
	for range stuckBursts {
		if !sendBurst(ctx, addr, burstFor("replica"), time.Second).stuck {
			return false
		}
	}
	return true
}
