package members

import (
	"fmt"
	"maps"
	"net"
	"net/netip"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// The takeover modes for the address of a portal.
const (
	// TakeoverReset makes another node take over the address after its node was fenced, and refuse
	// connections there. Initiators then do not have to wait for a timeout.
	TakeoverReset = "rst"
	// TakeoverServe makes the address a floating address that follows the node that serves the
	// volumes. It is meant for initiators without multipath.
	TakeoverServe = "serve"
)

// PortalTakeover sets what happens to a portal address when its node cannot serve there. An empty
// Mode disables takeover. Value: Record.
type PortalTakeover struct {
	Node    string `json:"node"`
	Address string `json:"address"` // an IP literal without a port
	Mode    string `json:"mode"`
}

// FSMKind implements fsm.Command.
func (PortalTakeover) FSMKind() (fsm.ID, uint16, uint32) {
	return fsm.Members, kindPortalTakeover, 1
}

// Validate implements fsm.Validator.
func (c *PortalTakeover) Validate() error {
	a, err := netip.ParseAddr(c.Address)
	switch {
	case err != nil || a.Unmap().String() != c.Address || !a.Is4():
		return fmt.Errorf("enable takeover of %q: must be an IPv4 address without a port", c.Address)
	case a.IsLoopback():
		return fmt.Errorf("enable takeover of %s: other hosts cannot reach a loopback address; "+
			"use an address on the network of your hosts", c.Address)
	case a.IsUnspecified():
		return fmt.Errorf("enable takeover of %s: the wildcard address cannot move between nodes; use a specific address",
			c.Address)
	case a.IsMulticast():
		return fmt.Errorf("enable takeover of %s: hosts cannot log in to a multicast address", c.Address)
	case c.Mode != "" && c.Mode != TakeoverReset && c.Mode != TakeoverServe:
		return fmt.Errorf("enable takeover of %s: invalid mode %q: must be %s or %s",
			c.Address, c.Mode, TakeoverReset, TakeoverServe)
	}
	return nil
}

// hasStaticAddress reports whether addr is a static address of the node: one of its other services
// uses the address, or its configuration file lists it as a portal.
func (r *Record) hasStaticAddress(addr string) bool {
	for _, a := range append([]string{r.Addresses.Raft, r.Addresses.API, r.Addresses.Gossip, r.Addresses.Replica,
		r.Addresses.Locks}, r.Addresses.ISCSI...) {
		if h, _, err := net.SplitHostPort(a); err == nil && h == addr {
			return true
		}
	}
	return addr != "" && addr == r.Addresses.Alt
}

func (m *Machine) portalTakeover(c *PortalTakeover) (any, error) {
	const op = "set takeover of portal"
	r, err := m.get(op, c.Node)
	if err != nil {
		return nil, err
	}
	refuse := func(next, why string, args ...any) (any, error) {
		return nil, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: c.Node + " " + c.Address,
			Why: fmt.Sprintf(why, args...), Next: next}
	}
	if c.Mode == "" {
		if delete(r.Takeover, c.Address); len(r.Takeover) == 0 {
			r.Takeover = nil
		}
		return r.Clone(), nil
	}
	if !r.Roles.Storage {
		return refuse("run clusteradm node list", "node %s does not have the storage role", c.Node)
	}
	for _, o := range m.s.List() {
		switch {
		case o.Name != r.Name && o.Takeover[c.Address] != "":
			return refuse("run clusteradm portal list", "the address is already a takeover address of node %s", o.Name)
		case o.hasStaticAddress(c.Address) && (o.Name != r.Name || c.Mode == TakeoverServe):
			return refuse("choose an address that is not configured on any machine",
				"the address is a fixed address of node %s", o.Name)
		}
	}
	next := maps.Clone(r.Takeover)
	if next == nil {
		next = map[string]string{}
	}
	next[c.Address] = c.Mode
	r.Takeover = next
	return r.Clone(), nil
}
