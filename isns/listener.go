package isns

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/blockhouse-san/blockhouse/isns/wire"
)

// Listener is the address at which a registered client receives State Change Notifications (SCN)
// and Entity Status Inquiries (ESI).
type Listener struct {
	netip.AddrPort
	UDP bool
}

// listener returns the Listener for the SCN or ESI port of a portal, or false if the port is not
// valid.
//
// The address is always the one that the registration came from, never one that the registration
// claims. The client has proved only that it receives packets at its source address. With any other
// address, it could make every server of the cluster send packets to machines that it cannot reach
// itself. Real clients are not affected, because tgtd and isnsdd listen on all their addresses
// regardless of the portal that they register.
func (e *Entity) listener(port uint32) (Listener, bool) {
	if port&0xffff == 0 || port >= 2*wire.UDP || !e.From.IsValid() {
		return Listener{}, false
	}
	return Listener{netip.AddrPortFrom(e.From, uint16(port)), port&wire.UDP != 0}, true
}

// isSourceAddress reports whether a portal has the address from which its entity was registered.
func (e *Entity) isSourceAddress(p *Part) bool { return p.Object.Get(wire.PortalIP).Addr() == e.From }

// scnAddress returns the address at which an entity receives SCNs, or false if it has none. One
// address is sufficient (section 6.3.7).
func (e *Entity) scnAddress() (l Listener, ok bool) {
	for i := range e.Portals {
		p := &e.Portals[i]
		if x, named := e.listener(p.Object.Get(wire.SCNPort).Num()); named && !p.Gone && (!ok || e.isSourceAddress(p)) {
			l, ok = x, true
			if e.isSourceAddress(p) {
				break
			}
		}
	}
	return l, ok
}

// esiPortals returns the positions in e.Portals of the portals that have requested ESIs.
func (e *Entity) esiPortals() (out []int) {
	for i, p := range e.Portals {
		if _, ok := e.listener(p.Object.Get(wire.ESIPort).Num()); ok && !p.Gone {
			out = append(out, i)
		}
	}
	return out
}

// maxAttrBytes returns the maximum size in bytes of the attributes in one message. A UDP message
// must fit in one frame. A TCP message must fit in one PDU, because tgtd cannot read a message that
// is split.
func (l Listener) maxAttrBytes() int {
	if l.UDP {
		return 1400
	}
	return 32 << 10
}

// Dial connects to the listener.
func (l Listener) Dial(ctx context.Context) (*Client, error) {
	network := "tcp"
	if l.UDP {
		network = "udp"
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, network, l.String())
	if err != nil {
		return nil, fmt.Errorf("iSNS client %s: %w", l, err)
	}
	c := NewClient(conn)
	if l.UDP {
		c.in = bufio.NewReaderSize(conn, 1<<16) // large enough for a whole datagram
	}
	return c, nil
}
