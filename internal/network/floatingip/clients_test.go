package floatingip

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func TestResetClients(t *testing.T) {
	testproc.NeedRoot(t, "to abort connections")
	moved := netip.MustParseAddr("127.94.0.50")
	ln, err := net.Listen("tcp", moved.String()+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	dial := func(from string) net.Conn {
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext(t.Context(), "tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	isReset := func(c net.Conn) bool {
		_ = c.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
		_, err := c.Read(make([]byte, 1))
		return errors.Is(err, unix.ECONNABORTED) || errors.Is(err, unix.ECONNRESET)
	}
	for _, here := range []bool{true, false} {
		toPreviousHolder, toThisMachine := dial("127.94.0.1"), dial(moved.String())
		if err := ResetClients(moved, here); err != nil {
			t.Fatal(err)
		}
		if isReset(toPreviousHolder) != here || isReset(toThisMachine) == here {
			t.Errorf("with here=%v, the wrong connections were reset", here)
		}
	}
}

func TestCheckUplinks(t *testing.T) {
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Index: 2, Name: "vmbr0"}}
	vlan := &netlink.Vlan{LinkAttrs: netlink.LinkAttrs{Index: 3, ParentIndex: 2}}
	guest := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{MasterIndex: 2, RawFlags: unix.IFF_LOWER_UP}}
	dead := &netlink.Device{LinkAttrs: netlink.LinkAttrs{MasterIndex: 2}}
	live := &netlink.Bond{LinkAttrs: netlink.LinkAttrs{MasterIndex: 2, RawFlags: unix.IFF_LOWER_UP}}
	for i, c := range []struct {
		ports []netlink.Link
		works bool
	}{{[]netlink.Link{guest, dead}, false}, {[]netlink.Link{guest, dead, live}, true}, {[]netlink.Link{guest}, true}} {
		for _, l := range []netlink.Link{bridge, vlan} {
			if err := checkUplinks(l, append(c.ports, bridge)); c.works != (err == nil) {
				t.Errorf("case %d on a %s: %v", i, l.Type(), err)
			}
		}
	}
}
