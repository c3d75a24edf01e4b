package floating

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// ErrNoNetwork means that this machine has no interface that can take the address.
var ErrNoNetwork = errors.New("no interface of this machine is on its network")

// Link selects the interface for an address. The zero value selects the first Ethernet interface
// that has an address of its own in the same network.
type Link struct {
	// Name is the name of the interface. That interface does not need an address of its own.
	Name string
	// Bits is the prefix length of the address's network, or 0 if it is not known.
	Bits int
}

// find returns the interface for the address.
func (on Link) find(a netip.Addr) (netlink.Link, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	for _, l := range links {
		at := l.Attrs()
		switch {
		case at.Flags&net.FlagUp == 0 || at.Flags&net.FlagLoopback != 0 || len(at.HardwareAddr) != 6:
		case at.Name == on.Name:
			return l, nil
		case on.Name == "":
			if found, err := onNetwork(l, a); found || err != nil {
				return l, err
			}
		}
	}
	if on.Name != "" {
		return nil, fmt.Errorf("%s: %w: %s is missing, down or not Ethernet", a, ErrNoNetwork, on.Name)
	}
	return nil, fmt.Errorf("%s: %w", a, ErrNoNetwork)
}

// onNetwork reports whether one of the interface's networks contains the address.
func onNetwork(l netlink.Link, a netip.Addr) (bool, error) {
	own, err := netlink.AddrList(l, family(a))
	if err != nil {
		return false, fmt.Errorf("list addresses of %s: %w", l.Attrs().Name, err)
	}
	return slices.ContainsFunc(own, func(x netlink.Addr) bool {
		ones, bits := x.Mask.Size()
		return ones < bits && x.Contains(a.AsSlice())
	}), nil
}

// route adds a route to the address's network if the interface is not on that network already.
//
// The address itself keeps a host prefix. With the network's prefix, a second address would become
// a secondary one, which the kernel removes together with the first. The kernel removes an IPv4
// route with its source address. An IPv6 route stays, and still leads to the right link.
func (on Link) route(l netlink.Link, a netip.Addr) error {
	if found, err := onNetwork(l, a); found || err != nil || on.Bits == 0 || on.Bits == a.BitLen() {
		return err
	}
	network := netip.PrefixFrom(a, on.Bits).Masked()
	r := &netlink.Route{LinkIndex: l.Attrs().Index, Scope: netlink.SCOPE_LINK,
		Dst: &net.IPNet{IP: network.Addr().AsSlice(), Mask: net.CIDRMask(on.Bits, a.BitLen())}}
	if a.Is4() {
		r.Src = a.AsSlice()
	}
	if err := netlink.RouteAppend(r); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("add a route to %s on %s: %w", network, l.Attrs().Name, err)
	}
	return nil
}
