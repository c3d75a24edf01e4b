package floatingip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// A client on this machine gets no reset from an address that has moved here or away. A connection to a local
// address has that address as its source too, and the kernel drops a packet from outside whose source is local.

// ResetClients aborts this machine's TCP connections to an address that were made before it moved. here tells
// whether this machine has the address now. The kernel needs CONFIG_INET_DIAG_DESTROY.
func ResetClients(a netip.Addr, here bool) error {
	is := func(ip net.IP) bool { return ip.Equal(a.AsSlice()) }
	var errs []error
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} { // an IPv6 socket can have an IPv4 connection
		sockets, err := netlink.SocketDiagTCP(family)
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) && (family == unix.AF_INET || a.Is6()) {
			errs = append(errs, err)
		}
		for _, s := range sockets {
			if is(s.ID.Destination) && is(s.ID.Source) != here && s.INode != 0 {
				errs = append(errs, destroy(s))
			}
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("reset the local connections to %s: %w", a, err)
	}
	return nil
}

// destroy aborts the connection of a socket. netlink.SocketDestroy supports only IPv4.
func destroy(s *netlink.Socket) error {
	request := []byte{s.Family, unix.IPPROTO_TCP, 0, 0, 0, 0, 0, 0} // struct inet_diag_req_v2
	request = binary.BigEndian.AppendUint16(request, s.ID.SourcePort)
	request = binary.BigEndian.AppendUint16(request, s.ID.DestinationPort)
	for _, ip := range []net.IP{s.ID.Source, s.ID.Destination} {
		var field [net.IPv6len]byte
		if s.Family == unix.AF_INET {
			ip = ip.To4()
		}
		copy(field[:], ip)
		request = append(request, field[:]...)
	}
	for _, n := range []uint32{s.ID.Interface, s.ID.Cookie[0], s.ID.Cookie[1]} {
		request = binary.NativeEndian.AppendUint32(request, n)
	}
	message := nl.NewNetlinkRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK)
	message.AddRawData(request)
	if _, err := message.Execute(unix.NETLINK_INET_DIAG, 0); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	return nil
}
