package floatingip

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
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

func hasCarrier(l netlink.Link) bool { return l.Attrs().RawFlags&unix.IFF_LOWER_UP != 0 }

// checkUplinks returns an error if an interface is a bridge, or a VLAN of one, whose physical ports all lack a
// carrier. The ports of its guests keep the carrier of the bridge itself.
func checkUplinks(l netlink.Link, all []netlink.Link) error {
	bridge := l.Attrs().Index
	if l.Type() == "vlan" {
		bridge = l.Attrs().ParentIndex
	}
	if !slices.ContainsFunc(all, func(x netlink.Link) bool { return x.Attrs().Index == bridge && x.Type() == "bridge" }) {
		return nil
	}
	var dead []string
	for _, port := range all {
		switch {
		case port.Attrs().MasterIndex != bridge || !slices.Contains([]string{"device", "bond", "team", "vlan"}, port.Type()):
		case hasCarrier(port):
			return nil
		default:
			dead = append(dead, port.Attrs().Name)
		}
	}
	if len(dead) > 0 {
		return fmt.Errorf("interface %s has no carrier on its uplink %s", l.Attrs().Name, strings.Join(dead, ", "))
	}
	return nil
}
