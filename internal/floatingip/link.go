package floatingip

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
)

// ErrNoNetwork means that this machine has no interface that can take the address.
var ErrNoNetwork = errors.New("no local interface is on the network of the address")

// Link selects the interface for an address. The zero value selects the first Ethernet interface
// that has an address of its own in the same network.
type Link struct {
	// Name is the name of the interface. That interface does not need an address of its own.
	Name string
	// Bits is the prefix length of the address's network, or 0 if it is not known.
	Bits int
	// Lifetime makes the kernel remove the address unless Renew is called in time. It is in whole
	// seconds, and 0 means no limit.
	Lifetime time.Duration
}

// Interface returns the interface for the address.
func (on Link) Interface(a netip.Addr) (netlink.Link, error) {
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
