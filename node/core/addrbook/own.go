package addrbook

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// This file chooses the address of a node whose configuration does not set one.

// Local is an IP address of this machine.
type Local struct {
	// Prefix is the address, with the prefix length of its subnet.
	Prefix netip.Prefix
	// Interface is the name of the network interface that has the address.
	Interface string
	// Transient is set for an IPv6 address that is temporary, deprecated or a duplicate.
	Transient bool
}

// Locals lists the addresses of this machine, IPv4 first and in the order of the interfaces.
type Locals []Local

// ReadLocals returns the addresses that this machine has now.
func ReadLocals() (Locals, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list the network interfaces: %w", err)
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil { // a concurrent change interrupts the listing
		if addrs, err = netlink.AddrList(nil, netlink.FAMILY_ALL); err != nil {
			return nil, fmt.Errorf("list the addresses of this machine: %w", err)
		}
	}
	var out Locals
	for _, a := range addrs {
		ip, _ := netip.AddrFromSlice(a.IP)
		ones, _ := a.Mask.Size()
		l := Local{Prefix: netip.PrefixFrom(ip.Unmap(), ones)}
		l.Transient = l.Prefix.Addr().Is6() && a.Flags&(unix.IFA_F_TEMPORARY|unix.IFA_F_DEPRECATED|unix.IFA_F_DADFAILED) != 0
		if i := slices.IndexFunc(links, func(i net.Interface) bool { return i.Index == a.LinkIndex }); i >= 0 {
			l.Interface = links[i].Name
		}
		out = append(out, l)
	}
	return out, nil
}

// Host returns the address without its prefix length.
func (l Local) Host() string { return l.Prefix.Addr().String() }

// parse returns the IP address host, or the zero value if host is not an IP address.
func parse(host string) netip.Addr {
	ip, _ := netip.ParseAddr(host)
	return ip.Unmap()
}

func (ls Locals) find(host string) (Local, bool) {
	ip := parse(host)
	if i := slices.IndexFunc(ls, func(l Local) bool { return l.Prefix.Addr() == ip }); i >= 0 {
		return ls[i], true
	}
	return Local{}, false
}

// Has reports whether this machine has the IP address host.
func (ls Locals) Has(host string) bool {
	_, ok := ls.find(host)
	return ok
}

// Usable returns the addresses that can become the first address of a node whose second address is alt.
func (ls Locals) Usable(alt string) Locals {
	return slices.DeleteFunc(slices.Clone(ls), func(l Local) bool {
		return !l.Prefix.Addr().IsGlobalUnicast() || l.Transient || l.Prefix.Addr() == parse(alt)
	})
}

// String lists the addresses with their interfaces.
func (ls Locals) String() string {
	var out []string
	for _, l := range ls {
		out = append(out, l.Host()+" on "+l.Interface)
	}
	return cmp.Or(strings.Join(out, ", "), "none")
}

// In returns the addresses that are in network.
func (ls Locals) In(network netip.Prefix) Locals {
	return slices.DeleteFunc(slices.Clone(ls), func(l Local) bool { return !network.Contains(l.Prefix.Addr()) })
}

// Own returns the address of the node id, whose second address is alt. A node without an address gets the
// first usable one. Otherwise the node keeps id.Host, or follows a change within that subnet. It never moves to
// another network, because that may only be the first network that is up after a boot.
//
// If present is false, the machine does not have the address and must not act as the member (SAFETY §3.23).
// The second address also identifies the member, unless another address has replaced id.Host on its
// interface, as on a clone.
func (ls Locals) Own(id *identity.Identity, alt string) (host string, present bool) {
	known, usable := parse(id.Host), ls.Usable(alt)
	switch {
	case !known.IsGlobalUnicast() && len(usable) > 0:
		return usable[0].Host(), true
	case !known.IsGlobalUnicast():
		return cmp.Or(id.Host, "127.0.0.1"), true
	case ls.Has(id.Host):
		return id.Host, true
	}

	// Another interface may have a larger subnet that also contains the address.
	if network, err := netip.ParsePrefix(id.Network); err == nil && network.Contains(known) {
		if host := ls.In(network).Near([]string{id.Host}, alt); host != "" {
			return host, true
		}
	} else if host := ls.Near([]string{id.Host}, alt); host != "" {
		return host, true
	}
	replaced := slices.ContainsFunc(usable, func(l Local) bool { // a floating address has a host prefix
		return l.Interface == id.Interface && !l.Prefix.IsSingleIP() && l.Prefix.Addr().Is4() == known.Is4()
	})
	return id.Host, ls.Has(alt) && !replaced
}

// Near returns the usable address whose subnet contains the most hosts, or "" if no subnet contains any.
// It ignores the subnet of the second address alt. Of two overlapping subnets it prefers the smaller one.
func (ls Locals) Near(hosts []string, alt string) string {
	second, _ := ls.find(alt)
	var best Local
	most := 0
	for _, l := range ls.Usable(alt) {
		n := 0
		for _, h := range hosts {
			if l.Prefix.Contains(parse(h)) && !l.Prefix.IsSingleIP() && !second.Prefix.Contains(parse(h)) {
				n++
			}
		}
		smaller := l.Prefix.Overlaps(best.Prefix) && l.Prefix.Bits() > best.Prefix.Bits()
		if (n > most || n == most && smaller) && l.Prefix.Masked() != second.Prefix.Masked() {
			best, most = l, n
		}
	}
	if most == 0 {
		return ""
	}
	return best.Host()
}

// Toward returns the usable address from which this machine's routes reach one of hosts, or "".
func (ls Locals) Toward(hosts []string, alt string) string {
	for _, h := range hosts {
		routes, err := netlink.RouteGet(net.ParseIP(h))
		if err != nil || len(routes) == 0 {
			continue
		}
		source := routes[0].Src.String()
		if ls.Usable(alt).Has(source) {
			return source
		}
		if stable := ls.Near([]string{source}, alt); stable != "" { // the kernel prefers a temporary IPv6 address
			return stable
		}
	}
	return ""
}

// Learn records the subnet and the interface of id.Host, for Own. It reports whether that was a change.
func (ls Locals) Learn(id *identity.Identity) bool {
	l, ok := ls.find(id.Host)
	network := l.Prefix.Masked().String()
	if !ok || id.Network == network && id.Interface == l.Interface {
		return false
	}
	id.Network, id.Interface = network, l.Interface
	return true
}
