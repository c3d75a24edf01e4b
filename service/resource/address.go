package resource

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/network/floatingip"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// linked is implemented by Addresses that are on a real network.
type linked interface {
	Carrier(a netip.Addr) error
	Announce(a netip.Addr) error
	Route(a netip.Addr) error
}

// network implements Addresses and linked with the network interfaces of this node.
type network struct{ floatingip.Link }

func (network) Has(a netip.Addr) (bool, error) { return floatingip.Has(a) }
func (network) Drop(a netip.Addr) error        { return floatingip.Drop(a) }
func (network) Remove(a netip.Addr) error      { return floatingip.Remove(a) }

// addressesFor returns the machine's Addresses, limited to the interface that the resource names.
func (m *Machine) addressesFor(r placed) Addresses {
	if _, ok := m.Addresses.(network); !ok {
		return m.Addresses
	}
	on := floatingip.Link{Name: r.Params["interface"]}
	if prefix, err := netip.ParsePrefix(r.Params["address"]); err == nil {
		on.Bits = prefix.Bits()
	}
	return network{on}
}

// links yields the addresses of the given types of resources that are on a real network, each with
// that network.
func (m *Machine) links(s *service.Spec, types ...string) iter.Seq2[netip.Addr, linked] {
	return func(yield func(netip.Addr, linked) bool) {
		for _, r := range ordered(s.Resources, "") {
			a, err := addressOf(r)
			if network, ok := m.addressesFor(r).(linked); ok && slices.Contains(types, r.Type) && err == nil && !yield(a, network) {
				return
			}
		}
	}
}

// ip is the resource type for an IPv4 or IPv6 address, which the parameter `address` specifies. The
// optional parameter `interface` names its interface.
type ip struct{}

// hasAddress reports whether the resource takes the address in its parameter `address`.
func (r placed) hasAddress() bool { return r.Type == "ip" || r.Type == service.TypeNAS }

func addressOf(r placed) (netip.Addr, error) {
	text, _, _ := strings.Cut(r.Params["address"], "/") // the prefix comes from the interface
	a, err := netip.ParseAddr(text)
	if err != nil || a.Is6() && (a.Is4In6() || a.Zone() != "" || !a.IsGlobalUnicast()) {
		return a, fmt.Errorf("%s: %q is not an IPv4 address or a global IPv6 address", label(r), r.Params["address"])
	}
	return a, nil
}

func (ip) check(r placed) error { _, err := addressOf(r); return err }

func (ip) start(ctx context.Context, m *Machine, j job) error {
	a, err := addressOf(j.placed)
	if err != nil {
		return err
	}
	on := m.addressesFor(j.placed)
	if err := awaitCarrier(ctx, on, a, j.timeout("start", carrierTime), false); err != nil {
		return err
	}
	return on.Take(ctx, a)
}

// carrierTime is how long a link may be down before that counts as a failure. A switch port or a
// bond takes a few seconds to come back.
const carrierTime = 10 * time.Second

// awaitCarrier returns an error if the interface for the address has no link within limit. If
// the address is up already, awaitCarrier also waits for an interface that is switched off.
func awaitCarrier(ctx context.Context, on Addresses, a netip.Addr, limit time.Duration, up bool) error {
	network, ok := on.(linked)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		err := network.Carrier(a)
		if err == nil || !up && errors.Is(err, floatingip.ErrNoNetwork) ||
			(env.Real{}).Sleep(ctx, 200*time.Millisecond) != nil {
			return err
		}
	}
}

func (ip) monitor(ctx context.Context, m *Machine, j job) error {
	a, err := addressOf(j.placed)
	if err != nil {
		return err
	}
	on := m.addressesFor(j.placed)
	if has, err := m.Addresses.Has(a); err != nil || !has {
		if err != nil {
			return err
		}
		return m.retake(ctx, j, a)
	}
	err = awaitCarrier(ctx, on, a, j.timeout("check", carrierTime), true)
	if network, ok := on.(linked); ok && err == nil {
		err = network.Route(a) // the interface may have been down since the last check
	}
	return err
}

// retake takes an address again that something else has removed, such as a restart of systemd-networkd. That
// restart may also remove the interface's own address for a moment.
func (m *Machine) retake(ctx context.Context, j job, a netip.Addr) error {
	on, owns := m.addressesFor(j.placed), func() bool { return m.Owns != nil && m.Owns(j.service) }
	if !owns() {
		return errStopped
	}
	err := awaitCarrier(ctx, on, a, j.timeout("check", carrierTime), true)
	if err == nil && owns() {
		err = on.Take(ctx, a)
	}
	if !owns() { // The supervisor removes the addresses only once when the lease expires (SAFETY §8.4).
		return errors.Join(errStopped, m.Addresses.Drop(a))
	}
	if err != nil {
		return fmt.Errorf("the address was removed, and cannot be taken again: %w", err)
	}
	m.log("took a missing address of a service again", zap.String("service", j.service), zap.Stringer("address", a))
	return nil
}

// LacksAddress reports whether an address that a running service has on this node's interfaces is missing.
func (m *Machine) LacksAddress(s *service.Spec) bool {
	for a := range m.links(s, "ip") {
		if has, err := m.Addresses.Has(a); err == nil && !has {
			return true
		}
	}
	return false
}

func (ip) stop(ctx context.Context, m *Machine, j job) error {
	return ip{}.clear(ctx, m, j.placed, false)
}

func (ip) clear(_ context.Context, m *Machine, r placed, _ bool) error {
	a, err := addressOf(r)
	if err != nil {
		return err
	}
	if err := m.Addresses.Drop(a); err != nil {
		return err
	}
	// An address that an operator added with another prefix is not the cluster's, so it is left in
	// place.
	if has, err := m.Addresses.Has(a); err != nil || !has {
		return err
	}
	return fmt.Errorf("address %s is still configured on this node, and the cluster did not add it", a)
}
