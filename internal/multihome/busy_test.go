package multihome

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go.uber.org/zap"
)

func TestParseInterfaceCounters(t *testing.T) {
	const table = `Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo: 9000 1 0 0 0 0 0 0 9000 1 0 0 0 0 0 0
  eth0:1000 1 0 0 0 0 0 0 20 1 0 0 0 0 0 0
`
	if got := parseInterfaceCounters(table); !maps.Equal(got, map[string]uint64{"eth0": 1020}) {
		t.Errorf("got %v", got)
	}
}

func TestOnlyVirtualBridgePortsBelongToGuests(t *testing.T) {
	port := func(name string) netlink.LinkAttrs { return netlink.LinkAttrs{Name: name, MasterIndex: 7} }
	got := guestPorts([]netlink.Link{&netlink.Device{LinkAttrs: port("eno1")}, &netlink.Tuntap{LinkAttrs: port("tap0")},
		&netlink.Veth{LinkAttrs: port("veth0")}, &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}}})
	if !maps.Equal(got, map[string]bool{"tap0": true, "veth0": true}) {
		t.Errorf("got %v", got)
	}
}

// TestWhenABusyLinkFails plays rounds of probes. In '.' the first link answers, in 'x' it does not, and in 'r' only
// an extra probe returns. In 'p' the process is paused.
func TestWhenABusyLinkFails(t *testing.T) {
	lossy := ""
	for range lateProbes + 1 {
		lossy += "xx."
	}
	for _, c := range []struct {
		rounds      string
		busy, fails bool
	}{
		{"..xx..", false, true},
		{"..xxx..xxx..", true, false},
		{"..xxrxxrxr..", true, false},
		{"..xxxx", true, true},
		{"..xpppxr..", true, false},
		{"..xpppxxx", true, true},
		{lossy, true, true},
	} {
		n := &Network{cfg: Config{Log: zap.NewNop()}, interval: 100 * time.Millisecond}
		n.ctx, n.cancel = context.WithCancel(t.Context())
		n.meter.total = func() uint64 {
			if c.busy {
				return 1 << 62
			}
			return 0
		}
		first, second, now := &link{}, &link{}, time.Now() // without an address, the extra probes fail at once
		r := &route{n: n, links: []*link{first, second}}
		n.mu.Lock()
		for _, result := range c.rounds {
			now = now.Add(n.interval)
			if first.waiting.IsZero() {
				first.waiting = now
			}
			switch result {
			case '.':
				r.recordAnswer(first, now, now)
			case 'r':
				first.progress, first.rechecked = now, 0
			case 'p':
				continue
			}
			r.recordAnswer(second, now, now)
		}
		n.mu.Unlock()
		n.Close()
		if failed := !first.failed.IsZero(); failed != c.fails {
			t.Errorf("%+v: failed is %v", c, failed)
		}
	}
}
