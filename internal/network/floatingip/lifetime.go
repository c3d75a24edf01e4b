package floatingip

import (
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// hostAddress returns the address as Take adds it. It has a host prefix, so that adding or removing it
// changes no route.
func (on Link) hostAddress(a netip.Addr) *netlink.Addr {
	x := &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}}
	seconds := int(on.Lifetime / time.Second)
	x.ValidLft, x.PreferedLft = seconds, seconds
	if a.Is6() {
		// Taken does the duplicate address detection. The preferred lifetime is zero, so that the
		// node's own connections do not use an address that will move away.
		x.Flags, x.PreferedLft = unix.IFA_F_NODAD, 0
		if seconds == 0 {
			x.ValidLft = infiniteLifetime
		}
	}
	return x
}

// Renew restarts the Lifetime of an address that Take has added, and reports whether this machine
// still has the address. It does not add an expired address again, because another machine may have
// taken it.
func (on Link) Renew(a netip.Addr) (bool, error) {
	all, err := netlink.AddrList(nil, family(a))
	if err != nil {
		return false, fmt.Errorf("list addresses: %w", err)
	}
	for _, x := range all {
		if !x.IP.Equal(a.AsSlice()) {
			continue
		}
		if ones, _ := x.Mask.Size(); ones != a.BitLen() {
			return true, nil // the address belongs to the machine's own configuration
		}
		l, err := netlink.LinkByIndex(x.LinkIndex)
		if err == nil {
			err = netlink.AddrReplace(l, on.hostAddress(a))
		}
		if err != nil {
			return true, fmt.Errorf("renew address %s: %w", a, err)
		}
		return true, nil
	}
	return false, nil
}
