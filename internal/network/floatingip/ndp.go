package floatingip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/ipv6"
)

// infiniteLifetime is the infinite lifetime of an address.
const infiniteLifetime = math.MaxUint32

// Neighbor Discovery (RFC 4861, sections 4.3, 4.4 and 4.6.1). Both messages have this layout:
//
//	0 type  1 code  2 checksum(2)  4 flags  5 reserved(3)  8 target(16)  24 option type  25 length  26 MAC(6)
const (
	optionSourceMAC = 1
	optionTargetMAC = 2
	flagOverride    = 0x20
	ndpHopLimit     = 255
)

func listenNDP() (*ipv6.PacketConn, error) {
	c, err := net.ListenPacket("ip6:ipv6-icmp", "::")
	if err != nil {
		return nil, fmt.Errorf("open a socket for neighbor discovery: %w", err)
	}
	return ipv6.NewPacketConn(c), nil
}

// sendNDP sends one message about target. The kernel fills in the checksum.
func sendNDP(c *ipv6.PacketConn, l netlink.Link, kind ipv6.ICMPType, target netip.Addr, to net.IP) error {
	flags, option := byte(0), byte(optionSourceMAC)
	if kind == ipv6.ICMPTypeNeighborAdvertisement {
		flags, option = flagOverride, optionTargetMAC
	}
	b := slices.Concat([]byte{byte(kind), 0, 0, 0, flags, 0, 0, 0}, target.AsSlice(), []byte{option, 1},
		l.Attrs().HardwareAddr)
	if _, err := c.WriteTo(b, &ipv6.ControlMessage{HopLimit: ndpHopLimit, IfIndex: l.Attrs().Index},
		&net.IPAddr{IP: to}); err != nil {
		return fmt.Errorf("send a %v for %s: %w", kind, target, err)
	}
	return nil
}

// advertise makes all neighbors update their caches (RFC 4861, section 7.2.6).
func advertise(l netlink.Link, a netip.Addr) error {
	c, err := listenNDP()
	if err != nil {
		return err
	}
	defer c.Close()
	return sendNDP(c, l, ipv6.ICMPTypeNeighborAdvertisement, a, net.IPv6linklocalallnodes)
}

// solicit returns ErrTaken if another machine responds to a solicitation for the address.
func solicit(ctx context.Context, l netlink.Link, a netip.Addr) error {
	c, err := listenNDP()
	if err != nil {
		return err
	}
	defer c.Close()
	group := net.ParseIP("ff02::1:ff00:0") // the solicited-node group (RFC 4291, section 2.7.1)
	copy(group[13:], a.AsSlice()[13:])
	b := make([]byte, 1500)
	for range probes {
		if err := sendNDP(c, l, ipv6.ICMPTypeNeighborSolicitation, a, group); err != nil {
			return err
		}
		if err := c.SetReadDeadline(time.Now().Add(probeWait)); err != nil {
			return fmt.Errorf("wait for neighbor advertisements: %w", err)
		}
		for {
			n, _, _, err := c.ReadFrom(b)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			}
			if err != nil {
				return fmt.Errorf("receive neighbor advertisements for %s: %w", a, err)
			}
			if n >= 32 && b[0] == byte(ipv6.ICMPTypeNeighborAdvertisement) && bytes.Equal(b[8:24], a.AsSlice()) &&
				!bytes.Equal(b[26:32], l.Attrs().HardwareAddr) {
				return fmt.Errorf("%s: %w (%s)", a, ErrTaken, net.HardwareAddr(b[26:32]))
			}
		}
	}
	return ctx.Err()
}
