package storage

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithAddresses is the first cluster format in which a target can have a floating address.
const FormatWithAddresses = 4

// lastAddressPort is the highest Address.Port. It also fits in a signed 16-bit number.
const lastAddressPort = 32767

// Address is a floating address, which the primary of its targets' volumes holds. A record is
// replaced, never modified.
type Address struct {
	// Bits is the prefix length of the address's network, or 0 if it was not specified.
	Bits int `json:"bits,omitempty"`
	// Port is the portal group tag, the target port group and the relative target port of the
	// address. It is the same on every node, so that reservations survive a move.
	Port uint16 `json:"port"`
	// Targets lists the IQNs of the bound targets, sorted.
	Targets []string `json:"targets,omitempty"`
	// Portal is set if the address is a node's portal with the takeover mode serve. Such an address
	// exposes every target, and its record exists even while no target is bound.
	Portal bool `json:"portal,omitempty"`
	// NodePorts lists, sorted, the targets that still use the holder's index instead of Port. They
	// have had reservations since before this record, and those reservations name a node's port.
	NodePorts []string `json:"node_ports,omitempty"`
}

// Binds reports whether a target is bound to the address.
func (a *Address) Binds(iqn string) bool {
	_, found := slices.BinarySearch(a.Targets, iqn)
	return found
}

// PortOf returns the port of a target at the address, or 0 if the target uses the holder's index.
func (a *Address) PortOf(iqn string) uint16 {
	if slices.Contains(a.NodePorts, iqn) {
		return 0
	}
	return a.Port
}

// AddressesOf returns the floating addresses to which a target is bound, sorted.
func (s *State) AddressesOf(iqn string) (out []string) {
	for ip, a := range s.Addresses {
		if a.Binds(iqn) {
			out = append(out, ip)
		}
	}
	slices.Sort(out)
	return out
}

// AddressBind binds a target to a floating address, and records the address if it is new. Repeating
// it has no effect. Value: Address.
type AddressBind struct {
	Target  string `json:"target"`
	Address string `json:"address"` // an IP literal
	Bits    int    `json:"bits,omitempty"`
	// IfPortal refuses the command unless the address is recorded as a portal.
	IfPortal bool `json:"if_portal,omitempty"`
	// Port is the port that a new address gets if no other address has it. An address that replaces
	// another one inherits its port, and so its reservations.
	Port uint16 `json:"port,omitempty"`
}

// AddressUnbind removes a binding. The address goes with its last target, unless it is a portal.
// Value: nil.
type AddressUnbind struct {
	Target  string `json:"target"`
	Address string `json:"address"`
}

// AddressAdopt records that a floating address is a portal (Address.Portal). Repeating it removes
// the targets that no longer have reservations from Address.NodePorts. Release deletes the record
// of a portal, with its bindings. Value: nil.
type AddressAdopt struct {
	Address string `json:"address"`
	Release bool   `json:"release,omitempty"`
}

// FSMKind implements fsm.Command.
func (AddressBind) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindAddressBind, 1 }

// FSMKind implements fsm.Command.
func (AddressUnbind) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindAddressUnbind, 1 }

// FSMKind implements fsm.Command.
func (AddressAdopt) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindAddressAdopt, 1 }

func addressKinds() []fsm.Kind {
	row := func(n uint16, name string, mk func() any) fsm.Kind {
		return fsm.Kind{Number: n, Name: name, Since: FormatWithAddresses, MaxVersion: 1, New: mk}
	}
	return []fsm.Kind{
		row(kindAddressBind, "address-bind", func() any { return new(AddressBind) }),
		row(kindAddressUnbind, "address-unbind", func() any { return new(AddressUnbind) }),
		row(kindAddressAdopt, "address-adopt", func() any { return new(AddressAdopt) }),
	}
}

// Validate implements fsm.Validator.
func (c *AddressBind) Validate() error { return checkAddress(c.Address, c.Bits) }

// Validate implements fsm.Validator.
func (c *AddressAdopt) Validate() error { return checkAddress(c.Address, 0) }

func checkAddress(text string, bits int) error {
	a, err := netip.ParseAddr(text)
	switch {
	case err != nil || a.Unmap().WithZone("").String() != text:
		return fmt.Errorf("invalid floating address %q: must be an IP address without a port", text)
	case bits < 0 || bits > a.BitLen():
		return fmt.Errorf("invalid prefix length %d of address %s: must be at most %d", bits, text, a.BitLen())
	case a.IsLoopback() || a.IsUnspecified() || a.IsMulticast():
		return fmt.Errorf("invalid floating address %s: must be an unused address on the network of your hosts", text)
	}
	return nil
}

func (c *AddressBind) apply(m *Machine, _ uint64) (any, error) {
	const op = "set the address of target"
	_, err := m.target(op, c.Target)
	if err != nil {
		return nil, err
	}
	if old := m.s.Addresses[c.Address]; c.IfPortal && (old == nil || !old.Portal) {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Target, Why: c.Address + " is no longer a portal"}
	}
	a, err := m.s.addressOrNew(op, c.Address, c.Port)
	if err != nil {
		return nil, err
	}
	if c.Bits != 0 {
		a.Bits = c.Bits
	}
	if !a.Binds(c.Target) {
		a.Targets = slices.Sorted(slices.Values(append(slices.Clone(a.Targets), c.Target)))
	}
	m.s.setAddress(c.Address, a)
	return a, nil
}

func (c *AddressUnbind) apply(m *Machine, _ uint64) (any, error) {
	old := m.s.Addresses[c.Address]
	if old == nil || !old.Binds(c.Target) {
		return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "remove the address of target", Object: c.Target,
			Why: "the target does not have the address " + c.Address, Next: "run " + advice.Run("target show %s", c.Target)}
	}
	a := *old
	a.Targets = withoutTarget(a.Targets, c.Target)
	m.s.setAddress(c.Address, a)
	return nil, nil
}

func (c *AddressAdopt) apply(m *Machine, _ uint64) (any, error) {
	const op = "record floating portal"
	old := m.s.Addresses[c.Address]
	switch {
	case old != nil && !old.Portal:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: c.Address,
			Why: "the address belongs to target " + old.Targets[0], Next: "run clusteradm portal list"}
	case c.Release:
		m.s.setAddress(c.Address, Address{})
		return nil, nil
	}
	a, err := m.s.addressOrNew(op, c.Address, 0)
	if err != nil {
		return nil, err
	}
	candidates := a.NodePorts
	if old == nil && !mutation.Off(mutation.AddressKeepsOldPort) {
		candidates = slices.Sorted(maps.Keys(m.s.Targets))
	}
	a.Portal, a.NodePorts = true, nil
	for _, iqn := range candidates {
		if m.HasReservations(iqn) {
			a.NodePorts = append(a.NodePorts, iqn)
		}
	}
	m.s.setAddress(c.Address, a)
	return nil, nil
}

// HasReservations reports whether a volume of a target has a registration or a reservation. Call it
// inside fsm.FSM.View.
func (m *Machine) HasReservations(iqn string) bool {
	reserved, ok := m.reserved.(interface{ Reserved(uuid string) bool })
	t := m.s.Targets[iqn]
	if !ok || t == nil {
		return false
	}
	for _, l := range t.LUNs {
		if reserved.Reserved(l.Volume) {
			return true
		}
	}
	return false
}

// addressOrNew returns a copy of an address's record, or a new record. That has the wanted port if
// the port is free, and otherwise the lowest free port.
func (s *State) addressOrNew(op, ip string, wanted uint16) (Address, error) {
	if a := s.Addresses[ip]; a != nil {
		return *a, nil
	}
	used := map[uint16]bool{}
	for _, a := range s.Addresses {
		used[a.Port] = true
	}
	if wanted >= fsm.FirstAddressPort && wanted <= lastAddressPort && !used[wanted] {
		return Address{Port: wanted}, nil
	}
	for port := uint16(fsm.FirstAddressPort); port <= lastAddressPort; port++ {
		if !used[port] {
			return Address{Port: port}, nil
		}
	}
	return Address{}, &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: ip,
		Why: "the cluster has the maximum number of floating addresses", Next: "run clusteradm portal list"}
}

// setAddress replaces the record of an address, or deletes the record if nothing uses the address.
func (s *State) setAddress(ip string, a Address) {
	next := make(map[string]*Address, len(s.Addresses)+1)
	maps.Copy(next, s.Addresses)
	next[ip] = &a
	if !a.Portal && len(a.Targets) == 0 {
		delete(next, ip)
	}
	s.Addresses = next
	if len(next) == 0 {
		s.Addresses = nil
	}
}

// unbindDeleted removes a deleted target from the records of the addresses.
func (s *State) unbindDeleted(iqn string) {
	for ip, old := range s.Addresses {
		if old.Binds(iqn) || slices.Contains(old.NodePorts, iqn) {
			a := *old
			a.Targets, a.NodePorts = withoutTarget(a.Targets, iqn), withoutTarget(a.NodePorts, iqn)
			s.setAddress(ip, a)
		}
	}
}

func withoutTarget(list []string, iqn string) (out []string) {
	for _, other := range list {
		if other != iqn {
			out = append(out, other)
		}
	}
	return out
}

// checkAddresses checks that each address is in use, has its own port and names existing targets.
func (s *State) checkAddresses() error {
	ports := invariants.Unique[uint16]{}
	missing := func(iqn string) bool { return s.Targets[iqn] == nil }
	for ip, a := range s.Addresses {
		switch {
		case !a.Portal && (len(a.Targets) == 0 || len(a.NodePorts) > 0), a.Port < fsm.FirstAddressPort:
			return fmt.Errorf("address %s has the invalid record %+v", ip, *a)
		case !slices.IsSorted(a.Targets) || slices.ContainsFunc(slices.Concat(a.Targets, a.NodePorts), missing):
			return fmt.Errorf("address %s has unsorted or deleted targets: %+v", ip, *a)
		}
		err := first(checkAddress(ip, a.Bits), ports.Add("port", a.Port, ip))
		if err != nil {
			return err
		}
	}
	return nil
}
