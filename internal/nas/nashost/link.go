package nashost

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// LinkName is the name of the interface in the namespace.
const LinkName = "nas0"

// Route is a route through a gateway.
type Route struct {
	To  netip.Prefix `json:"to"`
	Via netip.Addr   `json:"via"`
}

// Everywhere is the destination of a default route.
var Everywhere = netip.MustParsePrefix("0.0.0.0/0")

// RoutesOf returns the node's routes whose gateways are in a network.
func RoutesOf(parent netlink.Link, network netip.Prefix) (out []Route, err error) {
	all, err := netlink.RouteList(parent, unix.AF_INET)
	if err != nil {
		return nil, fmt.Errorf("list the routes of %s: %w", parent.Attrs().Name, err)
	}
	for _, r := range all {
		if via, ok := netip.AddrFromSlice(r.Gw.To4()); ok && network.Contains(via) {
			to, err := netip.ParsePrefix(r.Dst.String())
			if err != nil {
				to = Everywhere
			}
			out = append(out, Route{to, via})
		}
	}
	return out, nil
}

// AddLink adds an ipvlan interface to the namespace. It uses the MAC address of its parent, so it
// works behind a switch or hypervisor that filters MAC addresses. The interface stays down until
// the file server calls Connect, because only supervised processes are bound to the lease.
func (in Instance) AddLink(parent netlink.Link) error {
	ns, err := netns.GetFromPath(in.Path(NetnsFile))
	if err != nil {
		return fmt.Errorf("open the network namespace in %s: %w", in, err)
	}
	defer ns.Close()
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.ParentIndex, attrs.Namespace = LinkName, parent.Attrs().Index, netlink.NsFd(ns)
	if err := netlink.LinkAdd(&netlink.IPVlan{LinkAttrs: attrs, Mode: netlink.IPVLAN_MODE_L2}); err != nil {
		return fmt.Errorf("add an ipvlan interface to %s, which must not have macvlan interfaces: %w", parent.Attrs().Name, err)
	}
	return in.within(func() error {
		return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}})
	})
}

// Connect gives the interface its address and routes. The caller runs in the namespace.
func Connect(s *Settings) error {
	// Without this, the server would also answer at addresses that IPv6 configures automatically.
	err := os.WriteFile("/proc/sys/net/ipv6/conf/"+LinkName+"/disable_ipv6", []byte("1"), 0)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	link, err := netlink.LinkByName(LinkName)
	if err == nil {
		err = errors.Join(netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(s.Address)}), netlink.LinkSetUp(link))
	}
	if err != nil {
		return fmt.Errorf("add the address %s: %w", s.Address, err)
	}
	for _, r := range s.Routes {
		err := netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: ipNet(r.To), Gw: r.Via.AsSlice()})
		if err != nil && !errors.Is(err, unix.EEXIST) { // the first route to a destination wins
			return fmt.Errorf("add the route to %s via %s: %w", r.To, r.Via, err)
		}
	}
	return nil
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// Disconnect deletes the interface if it exists, so that nfsd can no longer answer any client. It
// never waits for a disk.
func (in Instance) Disconnect() error {
	if !in.Exists() {
		return nil
	}
	return in.within(func() error {
		link, err := netlink.LinkByName(LinkName)
		if err == nil {
			err = netlink.LinkDel(link)
		}
		if err == nil || errors.As(err, new(netlink.LinkNotFoundError)) || errors.Is(err, unix.ENODEV) {
			return nil
		}
		return fmt.Errorf("delete the interface of %s: %w", in, err)
	})
}
