package members

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// maxPortals limits the added portals of a node, because each one is a listening socket.
const maxPortals = 64

// PortalAdd adds an iSCSI portal to a storage node. Value: Record.
type PortalAdd struct {
	Node    string `json:"node"`
	Address string `json:"address"` // in the form that CanonicalPortal returns
}

// PortalRemove removes a portal that PortalAdd added. It cannot remove the portals from the node's
// configuration file. Value: Record.
type PortalRemove struct {
	Node    string `json:"node"`
	Address string `json:"address"`
}

// CanonicalPortal returns the canonical form of a portal address: an IP literal and a port, with an
// IPv6 address in brackets. Host names are rejected, because a name may resolve to another address
// while the listener is open.
func CanonicalPortal(s string) (string, error) {
	p, err := netip.ParseAddrPort(s)
	if err != nil {
		return "", fmt.Errorf("invalid portal %q: must be ADDRESS:PORT, "+
			"with an IPv4 address or an IPv6 address in brackets", s)
	}
	p = netip.AddrPortFrom(p.Addr().Unmap(), p.Port())
	switch {
	case p.Port() == 0:
		return "", fmt.Errorf("invalid portal %q: the port must not be 0", s)
	case p.Addr().Zone() != "":
		return "", fmt.Errorf("invalid portal %q: initiators cannot use an address with an IPv6 zone", s)
	case p.Addr().IsMulticast() || p.Addr() == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return "", fmt.Errorf("invalid portal %q: must not be a multicast or broadcast address", s)
	}
	return p.String(), nil
}

// Validate implements fsm.Validator.
func (c *PortalAdd) Validate() error {
	p, err := CanonicalPortal(c.Address)
	if err == nil && p != c.Address {
		err = fmt.Errorf("portal %q is not in canonical form: expected %q", c.Address, p)
	}
	return err
}

// covers reports whether two listen addresses conflict. A wildcard address covers every address on
// its port, and the IPv6 wildcard also covers IPv4.
func covers(a, b netip.AddrPort) bool {
	if a.Port() != b.Port() {
		return false
	}
	x, y := a.Addr().Unmap(), b.Addr().Unmap()
	return x == y || x.IsUnspecified() && (x.Is6() || y.Is4()) || y.IsUnspecified() && (y.Is6() || x.Is4())
}

func (m *Machine) portalAdd(c *PortalAdd) (any, error) {
	const op = "add portal"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	p, err := netip.ParseAddrPort(c.Address)
	if err != nil {
		return nil, err // Validate has already checked the address
	}
	refuse := func(kind fsm.ErrKind, next, why string, args ...any) (any, error) {
		return nil, &fsm.Error{Kind: kind, Op: op, Object: c.Node + " " + c.Address, Why: fmt.Sprintf(why, args...),
			Next: next}
	}
	const list = "run clusteradm portal list"
	if !r.Roles.Storage {
		return refuse(fsm.KindRefused, "run clusteradm node list", "node %s does not have the storage role", c.Node)
	}
	for _, o := range []struct{ what, addr string }{{"raft", r.Addresses.Raft}, {"API", r.Addresses.API},
		{"gossip", r.Addresses.Gossip}, {"replica", r.Addresses.Replica}, {"locks", r.Addresses.Locks}} {
		// Compare only the ports, because an advertised address may stand for a wildcard listener.
		if _, port, err := net.SplitHostPort(o.addr); err == nil && port == fmt.Sprint(p.Port()) {
			return refuse(fsm.KindRefused, "choose another port",
				"port %s of node %s is already used by its %s address %s", port, c.Node, o.what, o.addr)
		}
	}
	for i, have := range slices.Concat(r.Portals, r.Addresses.ISCSI) {
		h, err := netip.ParseAddrPort(have)
		if err != nil || !covers(h, p) {
			continue // a conflict with a host name in the node's file shows up when the portal is opened
		}
		from := "was added earlier"
		if i >= len(r.Portals) {
			from = "is set in the node's configuration file (listen.iscsi)"
		}
		if h == p {
			return refuse(fsm.KindExists, list, "the portal already exists: it %s", from)
		}
		return refuse(fsm.KindConflict, list, "the address conflicts with portal %s, which %s", have, from)
	}
	if len(r.Portals) >= maxPortals {
		return refuse(fsm.KindRefused, list,
			"the node has reached the limit of %d portals in addition to those in its configuration file", len(r.Portals))
	}
	r.Portals = append(r.Portals, c.Address)
	slices.Sort(r.Portals)
	return r.Clone(), nil
}

func (m *Machine) portalRemove(c *PortalRemove) (any, error) {
	const op = "remove portal"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	i := slices.Index(r.Portals, c.Address)
	switch {
	case i >= 0:
	case slices.Contains(r.Addresses.ISCSI, c.Address):
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Node + " " + c.Address,
			Why:  "the portal is set in the node's configuration file",
			Next: "change listen.iscsi on that node and restart clusterd"}
	default:
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: op, Object: c.Node + " " + c.Address, Why: "no such portal",
			Next: "run clusteradm portal list"}
	}
	if r.Portals = slices.Delete(r.Portals, i, i+1); len(r.Portals) == 0 {
		r.Portals = nil // always nil when empty, so that snapshots are identical before and after a restore
	}
	return r.Clone(), nil
}
