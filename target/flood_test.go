package target

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

// A host that has logged in before can reconnect while other addresses hold all login slots.
func TestKnownHostLogsInDuringAFloodFromManyAddresses(t *testing.T) {
	t.Parallel()
	const slots = 8
	b := newBench(t, Options{MaxLogins: slots, LoginTimeout: time.Hour}, lunOf(t, 0))
	b.ready(loginOpt{isid: iscsi.ISID{1}})
	for i := range slots {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+i))}}
		c, err := d.Dial("tcp", b.addr())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
	}
	testwait.Until(t, "every login slot is taken", patience, func() bool {
		b.srv.mu.Lock()
		defer b.srv.mu.Unlock()
		return b.srv.logins.Len() == slots
	})
	b.ready(loginOpt{isid: iscsi.ISID{2}})
}

func TestEventsOfAnIPv6NetworkShareOneLimit(t *testing.T) {
	t.Parallel()
	var l eventLimit
	now, reported := time.Now(), 0
	for i := range 2 * eventsPerSource {
		remote := netip.MustParseAddrPort(fmt.Sprintf("[2001:db8::%x]:1", i))
		if l.take(&Event{Kind: EventLogin, Time: now, Remote: remote}) {
			reported++
		}
	}
	if reported != eventsPerSource {
		t.Errorf("%d events were reported, want %d", reported, eventsPerSource)
	}
}
