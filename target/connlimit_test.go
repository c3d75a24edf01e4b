package target

import (
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/scsi"
)

func (c *client) ask(t *testing.T) {
	t.Helper()
	c.itt++
	c.send(&iscsi.TextRequest{Final: true, ITT: c.itt, TTT: iscsi.ReservedTag, CmdSN: c.cmdSN, ExpStatSN: c.expSN},
		iscsi.AppendText(nil, kv("SendTargets=All")))
	c.cmdSN++
	var r iscsi.TextResponse
	if d := c.must(&r); len(d) == 0 {
		t.Error("discovery finds no target")
	}
}

// Unauthenticated clients that keep discovery sessions open do not exhaust memory or displace other
// hosts' discovery sessions or logins.
func TestDiscoveryStorm(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	host := dialFrom(t, "127.0.0.2", b.addr())
	if st := host.tryLogin(loginOpt{discovery: true}); st != iscsi.StatusSuccess {
		t.Fatal(st)
	}
	// No session may end for being idle, however long the storm takes.
	keep := func() {
		for _, x := range b.srv.list() {
			x.asked.Store(int64(time.Hour))
		}
	}
	keep()
	open := func() int {
		b.srv.mu.Lock()
		defer b.srv.mu.Unlock()
		return max(len(b.srv.conns), len(b.srv.sessions))
	}
	storm := func(from string, n int) {
		for i := range n {
			c := dialFrom(t, from, b.addr())
			if st := c.tryLogin(loginOpt{discovery: true,
				name: fmt.Sprintf("iqn.2026-01.net.stranger:%d", i)}); st != iscsi.StatusSuccess {
				t.Fatalf("session %d of %s: %s", i, from, st)
			}
		}
		keep()
	}
	storm("127.0.1.1", testproc.Count(t, 200))
	testwait.Until(t, "the source is within its limit", patience, func() bool {
		return open() <= 1+maxDiscoveriesOfSource
	})
	for i := range 10 {
		storm(fmt.Sprintf("127.0.1.%d", 2+i), maxDiscoveriesOfSource)
	}
	testwait.Until(t, "the server is within its limit", patience, func() bool { return open() <= maxDiscoveries })

	host.ask(t)
	b.ready(loginOpt{}).do(0, scsi.Read(0, 1), nil, 512).want(t, "read", scsi.StatusGood, 0, 0)
}

// Connections that never start a login are displaced by those of other hosts.
func TestHalfOpenStorm(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{MaxLogins: 16}, lunOf(t, 0))
	for range 64 {
		nc, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, 1)}}).Dial("tcp", b.addr())
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
	}
	for i := range 4 {
		b.ready(loginOpt{isid: iscsi.ISID{byte(i)}})
	}
}

func TestIdleDiscoveryEnds(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{}, lunOf(t, 0))
	c := b.login(loginOpt{discovery: true})
	x := b.srv.list()[0]
	x.asked.Store(-int64(discoveryIdle)) // a while ago
	c.gone()
}
