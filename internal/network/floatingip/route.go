package floatingip

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// routeProtocol marks the routes of this package. iproute2 assigns no name to this number.
	routeProtocol = 177
	// routeMetric lets the machine's own routes to the same network win.
	routeMetric = 65000
)

// Route adds a route to the network of an address that Take has put on a named interface, unless
// the machine is on that network already. The kernel removes the route when the interface goes
// down, so the caller repeats Route.
//
// The address itself keeps a host prefix. With the network's prefix, a second address would become
// a secondary one, which the kernel removes together with the first.
func (on Link) Route(a netip.Addr) error {
	if on.Name == "" || on.Bits == 0 || on.Bits == a.BitLen() {
		return nil
	}
	l, err := on.Interface(a)
	if err != nil {
		return err
	}
	if _, err := (Link{}).Interface(a); !errors.Is(err, ErrNoNetwork) {
		return err
	}
	network := netip.PrefixFrom(a, on.Bits).Masked()
	r := &netlink.Route{LinkIndex: l.Attrs().Index, Scope: netlink.SCOPE_LINK, Protocol: routeProtocol, Priority: routeMetric,
		Dst: &net.IPNet{IP: network.Addr().AsSlice(), Mask: net.CIDRMask(on.Bits, a.BitLen())}}
	if a.Is4() {
		r.Src = a.AsSlice() // the kernel removes an IPv4 route with its source address
	}
	if err := netlink.RouteAppend(r); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("add a route to %s on %s: %w", network, on.Name, err)
	}
	return nil
}

// pruneRoutes removes the IPv6 routes of this package whose interface has no address left in their network.
func pruneRoutes(l netlink.Link) error {
	routes, err := netlink.RouteListFiltered(unix.AF_INET6,
		&netlink.Route{LinkIndex: l.Attrs().Index, Protocol: routeProtocol},
		netlink.RT_FILTER_OIF|netlink.RT_FILTER_PROTOCOL)
	if err != nil {
		return fmt.Errorf("list routes of %s: %w", l.Attrs().Name, err)
	}
	left, err := netlink.AddrList(l, unix.AF_INET6)
	if err != nil {
		return fmt.Errorf("list addresses of %s: %w", l.Attrs().Name, err)
	}
	for _, r := range routes {
		if slices.ContainsFunc(left, func(x netlink.Addr) bool { return r.Dst.Contains(x.IP) }) {
			continue
		}
		if err := netlink.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("remove the route to %s: %w", r.Dst, err)
		}
	}
	return nil
}
