package target

import (
	"net"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/network/blockingconn"
)

// settlesAfter reports whether c uses blocking reads after busyPDUs PDUs that took the given time.
func settlesAfter(t *testing.T, c *conn, took time.Duration) (blocking bool) {
	t.Helper()
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(16)) // allows blocking reads on any machine
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c.tcp = blockingconn.New(dial(t, l.Addr().String()).nc.(*net.TCPConn))
	defer c.tcp.Close()
	for range busyPDUs {
		c.lastRead.Add(int64(took / busyPDUs))
		c.settleIfBusy()
	}
	if gone := c.tcp.Control(func(fd uintptr) {
		var flags int
		flags, err = unix.FcntlInt(fd, unix.F_GETFL, 0)
		blocking = flags&unix.O_NONBLOCK == 0
	}); gone != nil || err != nil {
		t.Fatal(gone, err)
	}
	return blocking
}

func TestSettleIfBusy(t *testing.T) {
	b := newBench(t, Options{}, lunOf(t, 0))
	b.ready(loginOpt{})
	c := &conn{s: b.srv.list()[0], deadline: time.Now()}
	if settlesAfter(t, c, 2*busyTime) {
		t.Error("a slow connection uses blocking reads")
	}
	c.flushing.Lock()
	if settlesAfter(t, c, busyTime/2) {
		t.Error("the descriptor was replaced during a write")
	}
	c.flushing.Unlock()
	if !settlesAfter(t, c, busyTime/2) {
		t.Error("a busy connection does not use blocking reads")
	}
	if !c.deadline.IsZero() {
		t.Error("the next send would not set a write deadline on the new descriptor")
	}
}

// A discovery session does not take one of the few places for blocking reads.
func TestDiscoveryDoesNotSettle(t *testing.T) {
	if settlesAfter(t, &conn{s: &session{}}, busyTime/2) {
		t.Error("a discovery session uses blocking reads")
	}
}
