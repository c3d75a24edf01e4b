package target

import (
	"errors"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// Address is a floating address, which moves between servers together with the volumes of its
// targets. Its hosts have a single path. They retry a login indefinitely, but many of them fail a
// command that gets NOT READY. The bound targets therefore hold the command instead (SAFETY §4.24).
type Address struct {
	Addr netip.Addr
	// Port is the portal group tag, the target port group and the relative target port at the address.
	// If it is 0, each target uses its own values.
	Port uint16
	// OwnPorts lists the targets that use their own values regardless of Port, by normalized name.
	OwnPorts []string
	// Targets lists the bound targets, by normalized name.
	Targets []string
	// Public also exposes the targets that are not bound.
	Public bool
	// Closed refuses logins to targets with "service unavailable". Existing sessions continue.
	Closed bool
	// Failed lists the volumes that do report NOT READY, because they are not expected back.
	Failed []string
}

var (
	errAddressMoved = errors.New("the floating address is moving to another node")
	errNotServedYet = errors.New("the volume has stopped during a command, so the initiator must log in again")
)

// setAddresses installs the floating addresses, and drops the sessions whose target port has changed
// or no longer exists.
func (ch *change) setAddresses(list []Address) {
	byAddr := make(map[netip.Addr]*Address, len(list))
	for _, a := range list {
		a.OwnPorts, a.Targets, a.Failed = slices.Clone(a.OwnPorts), slices.Clone(a.Targets), slices.Clone(a.Failed)
		byAddr[a.Addr] = &a
	}
	ch.s.addresses.Store(&byAddr)
	for n, sessions := range ch.sessions {
		for _, x := range sessions {
			if a := byAddr[x.local]; a != nil && (!a.exposes(n.iqn) || a.portOf(n.iqn) != x.addressPort) {
				ch.drop = append(ch.drop, x)
			}
		}
	}
}

// address returns the floating address with the given IP address, or nil. The methods of Address
// accept nil.
func (s *Server) address(local netip.Addr) *Address {
	if all := s.addresses.Load(); all != nil {
		return (*all)[local]
	}
	return nil
}

func (a *Address) exposes(iqn string) bool {
	return a == nil || a.Public || slices.Contains(a.Targets, iqn)
}

func (a *Address) refusesLogins() bool {
	return a != nil && a.Closed && !mutation.Off(mutation.AddressHidesMove)
}

// portOf returns the port of a target at the address, or 0 if the target uses its own.
func (a *Address) portOf(iqn string) uint16 {
	if a == nil || slices.Contains(a.OwnPorts, iqn) || mutation.Off(mutation.AddressOwnPort) {
		return 0
	}
	return a.Port
}

// withAddressGroup adds the port group of the session's floating address, if it has one. That group
// has the access state of the group own, which belongs to this server.
func (s *session) withAddressGroup(groups []scsi.PortGroup, own uint16) []scsi.PortGroup {
	if s.addressPort == 0 {
		return groups
	}
	g := scsi.PortGroup{State: scsi.AccessUnavailable, Group: s.addressPort, Ports: []uint16{s.addressPort}}
	if i := slices.IndexFunc(groups, func(o scsi.PortGroup) bool { return o.Group == own }); i >= 0 {
		g.State = groups[i].State
	}
	return append(slices.Clone(groups), g)
}

// LeaveAddress closes the sessions at a floating address, so that none of their commands starts
// afterward. The caller has closed the address (Address.Closed), and removes it from the machine next.
//
// The initiators are notified only when the caller calls notify, which it must do. An initiator that
// reconnects before another machine has the address loses its first packet and waits for a second.
func (s *Server) LeaveAddress(addr netip.Addr) (notify func()) {
	released := make(chan struct{})
	for _, x := range s.list() {
		if x.local != addr || mutation.Off(mutation.AddressResetsFirst) {
			continue
		}
		for _, c := range x.connections() {
			c.closeAfter.Store(&released)
		}
		x.end(errAddressMoved)
	}
	return func() { close(released) }
}

// outliveAddress lets a connection send packets after its local address has been removed, so that its
// reset reaches the initiator. Without the privilege for that, the initiator is reset by the next
// holder of the address when it sends its next packet.
func (c *conn) outliveAddress() {
	if c.tcp != nil {
		_ = c.tcp.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1) })
	}
}

// closeSocket closes the socket, or resets it later if LeaveAddress has requested that.
func (c *conn) closeSocket() {
	released := c.closeAfter.Load()
	if released == nil || c.tcp == nil {
		_ = c.nc.Close()
		return
	}
	go func() {
		select {
		case <-*released:
		case <-c.srv.stop:
		}
		_ = c.tcp.Control(func(fd uintptr) {
			_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		})
		_ = c.nc.Close()
	}()
}
