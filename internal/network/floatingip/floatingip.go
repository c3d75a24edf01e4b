// Package floatingip manages floating IP addresses. It checks whether another machine has an
// address, adds the address to the interface on its network, announces it to the neighbors, and
// removes it. It needs CAP_NET_ADMIN and CAP_NET_RAW.
//
// The caller decides which machine should have an address.
package floatingip

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// ErrTaken means that another machine responds for the address.
var ErrTaken = errors.New("the address is in use by another machine")

// Has reports whether this machine has the address.
func Has(a netip.Addr) (bool, error) {
	as, err := netlink.AddrList(nil, family(a))
	if err != nil {
		return false, fmt.Errorf("list addresses: %w", err)
	}
	for _, x := range as {
		if x.IP.Equal(a.AsSlice()) {
			return true, nil
		}
	}
	return false, nil
}

func family(a netip.Addr) int {
	if a.Is6() {
		return unix.AF_INET6
	}
	return unix.AF_INET
}

// Carrier returns an error unless the interface for the address is up and has a link.
func (on Link) Carrier(a netip.Addr) error {
	l, err := on.Interface(a)
	if err != nil {
		return err
	}
	if !hasCarrier(l) {
		return fmt.Errorf("interface %s has no carrier", l.Attrs().Name)
	}
	all, err := netlink.LinkList()
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	return checkUplinks(l, all)
}

// The number of probes that Take sends, and how long it waits for a reply to each. On one network
// segment a reply takes microseconds. A machine that is too busy or too distant to reply in time
// keeps its address through its own next announcement.
const (
	probes    = 3
	probeWait = 40 * time.Millisecond
)

// Take adds the address to this machine and announces it to the neighbors. It returns ErrTaken if
// another machine responds for the address. Servers should listen on the address before Take is
// called. If this machine already has the address, Take announces it again.
func (on Link) Take(ctx context.Context, a netip.Addr) error {
	l, err := on.Interface(a)
	if err != nil {
		return err
	}
	have, err := Has(a)
	if err != nil {
		return err
	}
	if !have {
		if err := on.Taken(ctx, a); err != nil {
			return err
		}
		if err := netlink.AddrAdd(l, on.hostAddress(a)); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("add address %s to %s: %w", a, l.Attrs().Name, err)
		}
	}
	if err := on.Route(a); err != nil {
		return err
	}
	return announceOnce(l, a)
}

// Announce repeats the announcement if this machine still has the address. The first announcement
// may be lost, and a neighbor sends no ARP request while it has a cache entry (RFC 5227 2.3).
func (on Link) Announce(a netip.Addr) error {
	l, err := on.Interface(a)
	if err != nil {
		return err
	}
	if have, err := Has(a); err != nil || !have {
		return err
	}
	return announceOnce(l, a)
}

// AnnounceInterval is the time between the announcements (RFC 5227 1.1).
const AnnounceInterval = 2 * time.Second

func announceOnce(l netlink.Link, a netip.Addr) error {
	if a.Is6() {
		return advertise(l, a)
	}
	s, err := open(l)
	if err != nil {
		return err
	}
	defer s.close()
	// Some neighbors learn only from ARP requests, and others only from replies (RFC 5227 3).
	return errors.Join(s.send(arpRequest, a, a), s.send(arpReply, a, a))
}

// Drop removes the address from this machine if it has the host prefix that Take uses.
func Drop(a netip.Addr) error { return drop(a, true) }

// Remove removes the address from this machine, regardless of how it was added.
func Remove(a netip.Addr) error { return drop(a, false) }

func drop(a netip.Addr, ours bool) error {
	as, err := netlink.AddrList(nil, family(a))
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	for _, x := range as {
		if ones, _ := x.Mask.Size(); ours && ones != a.BitLen() || !x.IP.Equal(a.AsSlice()) {
			continue
		}
		l, err := netlink.LinkByIndex(x.LinkIndex)
		if err != nil {
			return fmt.Errorf("remove address %s: %w", a, err)
		}
		if err := netlink.AddrDel(l, &x); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			return fmt.Errorf("remove address %s from %s: %w", a, l.Attrs().Name, err)
		}
		if a.Is6() {
			if err := pruneRoutes(l); err != nil {
				return fmt.Errorf("remove address %s: %w", a, err)
			}
		}
	}
	return nil
}

// Taken probes the network for the address. It returns ErrTaken if another machine has the address,
// nil if none responds, and another error if the probe fails.
func (on Link) Taken(ctx context.Context, a netip.Addr) error {
	l, err := on.Interface(a)
	if err != nil {
		return err
	}
	if a.Is6() {
		return solicit(ctx, l, a)
	}
	s, err := open(l)
	if err != nil {
		return err
	}
	defer s.close()
	for range probes {
		// A probe without a sender address does not change any ARP cache.
		if err := s.send(arpRequest, netip.IPv4Unspecified(), a); err != nil {
			return err
		}
		mac, err := s.awaitReply(ctx, a, probeWait)
		if err != nil {
			return err
		}
		if mac != nil {
			return fmt.Errorf("%s: %w (%s)", a, ErrTaken, mac)
		}
	}
	return nil
}

// ARP for IPv4 on Ethernet (RFC 826).
//
//	0 hardware(2)=1  2 protocol(2)=0800h  4 lengths 6, 4  6 operation(2)  8 sender MAC(6), IP(4)  18 target MAC(6), IP(4)
const (
	arpRequest = 1
	arpReply   = 2
	arpLen     = 28
)

type socket struct {
	fd  int
	own net.HardwareAddr
	to  unix.SockaddrLinklayer
}

func open(l netlink.Link) (*socket, error) {
	const proto = unix.ETH_P_ARP<<8&0xff00 | unix.ETH_P_ARP>>8 // in network order
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, proto)
	if err != nil {
		return nil, fmt.Errorf("open a socket for ARP: %w", err)
	}
	s := &socket{fd: fd, own: l.Attrs().HardwareAddr, to: unix.SockaddrLinklayer{Protocol: proto,
		Ifindex: l.Attrs().Index, Halen: 6, Addr: [8]byte{255, 255, 255, 255, 255, 255}}}
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: proto, Ifindex: l.Attrs().Index}); err != nil {
		s.close()
		return nil, fmt.Errorf("listen for ARP on %s: %w", l.Attrs().Name, err)
	}
	return s, nil
}

func (s *socket) close() { _ = unix.Close(s.fd) }

func (s *socket) send(op uint16, sender, target netip.Addr) error {
	b := packet(op, s.own, sender, target)
	if err := unix.Sendto(s.fd, b, 0, &s.to); err != nil {
		return fmt.Errorf("send ARP for %s: %w", target, err)
	}
	return nil
}

func packet(op uint16, own net.HardwareAddr, sender, target netip.Addr) []byte {
	b := make([]byte, arpLen)
	binary.BigEndian.PutUint16(b, 1)
	binary.BigEndian.PutUint16(b[2:], unix.ETH_P_IP)
	b[4], b[5] = 6, 4
	binary.BigEndian.PutUint16(b[6:], op)
	copy(b[8:], own)
	copy(b[14:], sender.AsSlice())
	copy(b[24:], target.AsSlice())
	return b
}

// conflictingMAC returns the sender's MAC address if the ARP packet b comes from another machine
// that uses the address a, and nil otherwise.
func conflictingMAC(b []byte, a netip.Addr, own net.HardwareAddr) net.HardwareAddr {
	if len(b) < arpLen || binary.BigEndian.Uint16(b[2:]) != unix.ETH_P_IP || string(b[14:18]) != string(a.AsSlice()) ||
		string(b[8:14]) == string(own) {
		return nil
	}
	return append(net.HardwareAddr(nil), b[8:14]...)
}

func (s *socket) awaitReply(ctx context.Context, a netip.Addr, limit time.Duration) (net.HardwareAddr, error) {
	b := make([]byte, 64)
	for end := time.Now().Add(limit); ctx.Err() == nil; {
		left := time.Until(end)
		if left <= 0 {
			return nil, nil
		}
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLIN}}, int(left.Milliseconds())+1)
		if errors.Is(err, unix.EINTR) || n == 0 {
			continue
		}
		if err == nil {
			n, _, err = unix.Recvfrom(s.fd, b, unix.MSG_DONTWAIT)
		}
		if err != nil && !errors.Is(err, unix.EAGAIN) {
			return nil, fmt.Errorf("receive ARP replies for %s: %w", a, err)
		}
		if err == nil {
			if mac := conflictingMAC(b[:n], a, s.own); mac != nil {
				return mac, nil
			}
		}
	}
	return nil, ctx.Err()
}
