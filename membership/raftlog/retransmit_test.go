package raftlog

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

func TestStreamsRetransmitAtConstantIntervals(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	useLinearTimeouts(c)
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	err = raw.Control(func(fd uintptr) {
		if v, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS); err != nil || v != 1 {
			t.Errorf("linear timeouts: %d, %v", v, err)
		}
		if v, err := unix.GetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION); err != nil || v != "reno" {
			t.Errorf("congestion control: %q, %v", v, err)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}
