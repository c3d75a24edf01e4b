package netcheck

import (
	"bufio"
	"crypto/tls"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A server waits for the rest of a burst, and then sees only a client that has hung up.
func TestBurstIsAnIncompleteRequest(t *testing.T) {
	for what, serve := range map[string]func(net.Conn) error{
		"raft": func(c net.Conn) error { return tls.Server(c, &tls.Config{}).Handshake() },
		"iscsi": func(c net.Conn) error {
			r := iscsi.NewReader(bufio.NewReader(c), loginData)
			header, err := r.Next()
			if err == nil {
				err = new(iscsi.LoginRequest).Decode(header)
			}
			if err == nil {
				_, err = r.AppendData(nil)
			}
			return err
		},
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan error)
		go func() {
			c, err := l.Accept()
			if err == nil {
				err = serve(c)
				_ = c.Close()
			}
			ended <- err
		}()
		b := sendBurst(t.Context(), l.Addr().String(), burstFor(what), time.Minute)
		if err = <-ended; b.silent || b.stuck || b.segment == 0 || !connlimit.HungUp(err) {
			t.Errorf("%s: the burst is %+v, and the server got %v", what, b, err)
		}
		_ = l.Close()
		if b = sendBurst(t.Context(), l.Addr().String(), burstFor(what), time.Minute); b != (burst{}) {
			t.Errorf("%s: the burst to a closed port is %+v", what, b)
		}
	}
}

// The listener's socket filter drops packets above 1400 bytes.
func TestBurstFindsABlackHole(t *testing.T) {
	testproc.NeedRoot(t, "to filter TCP sockets")
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_LEN},
		{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: 1400, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1 << 16},
	}
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		_ = c.Control(func(fd uintptr) {
			err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
				&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
		})
		return err
	}}
	config.SetMultipathTCP(false) // its sockets have no filters
	l, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if b := sendBurst(t.Context(), l.Addr().String(), burstFor("replica"), time.Second); !b.stuck || b.silent {
		t.Errorf("the burst is %+v", b)
	}
}

func TestLinkHistory(t *testing.T) {
	bursts := map[rune]burst{'.': {}, 'x': {silent: true}, 'm': {stuck: true, repeated: true}, 'l': {repeated: true},
		'c': {repeated: true, congested: true}, 's': {rtt: 200 * time.Millisecond}}
	for _, c := range []struct {
		profile, bursts string
		want            status.LinkFault
	}{
		{"normal", "..mmm", status.LinkBlackHole},
		{"normal", "mmm.....", status.LinkBlackHole},
		{"normal", "mmm......", ""},
		{"normal", "mm.mm.", ""},
		{"normal", "cccccccc", ""},
		{"normal", "lllllcccccccc", status.LinkLossy},
		{"normal", "sssss", status.LinkSlow},
		{"normal", "ll.l.ll.", status.LinkLossy},
		{"normal", strings.Repeat("ls.", 20), ""},
		{"normal", "x...x...x...", status.LinkFlapping},
		{"normal", "x...x...x......x", ""},
		{"normal", strings.Repeat("x", 40), ""},
		{"wan", "ssssslllllx.x.x", ""},
		{"wan", "mmm", status.LinkBlackHole},
	} {
		var h linkHistory
		for _, b := range c.bursts {
			h.add(bursts[b], limitsOf(c.profile, "raft"))
		}
		if h.report.Fault != c.want {
			t.Errorf("%s, %s: got %+v, want %q", c.profile, c.bursts, h.report, c.want)
		}
	}
}
