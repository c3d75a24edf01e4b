package storage

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/network/freebind"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// portalFeature opens the portals in this node's member record in addition to those in its
// configuration file. It also moves portal addresses to the right node.
type portalFeature struct {
	*worker
	takeovers takeovers
	plans     []addressPlan                // of the current round
	last      atomic.Pointer[[]api.Portal] // portal states after the last round
}

func (w *portalFeature) configure(want *desired, file []netip.AddrPort, c *target.Config) {
	for _, p := range addedTo(want) {
		if !p.covered(file) {
			c.Optional = append(c.Optional, p.AddrPort)
		}
	}
	c.Refuse = w.takeovers.refused()
	w.plans = planAddresses(want, w.round.gate, w.clock.Now(), w.localVolume)
	for i := range w.plans {
		c.Addresses = append(c.Addresses, w.plans[i].conf)
		listenOnFloating(w.plans[i].conf.Addr, file, c)
		if !w.plans[i].conf.Public {
			listenOnOtherPorts(want, w.plans[i].conf.Addr, file, c)
		}
	}
}

// listenOnFloating adds the portal of a floating address, which has the TCP port of the node's first
// portal. Every node listens there before it may take the address.
func listenOnFloating(a netip.Addr, file []netip.AddrPort, c *target.Config) {
	for _, p := range c.Optional {
		if p.Addr() == a {
			c.Floating = append(c.Floating, p)
		}
	}
	ports := slices.Concat(file, c.Optional)
	if len(ports) == 0 {
		return
	}
	addFloatingPortal(netip.AddrPortFrom(a, ports[0].Port()), file, c)
}

// listenOnOtherPorts adds a portal at a floating address for the TCP port of each storage node's first
// portal. The URLs of the address then work on every node, even if the nodes use different ports.
func listenOnOtherPorts(want *desired, a netip.Addr, file []netip.AddrPort, c *target.Config) {
	for _, name := range want.members.Storage() {
		portals := want.members.Members[name].LoginAddresses()
		if len(portals) == 0 {
			continue
		}
		_, text, _ := net.SplitHostPort(portals[0])
		port, err := strconv.ParseUint(text, 10, 16)
		if err == nil {
			addFloatingPortal(netip.AddrPortFrom(a, uint16(port)), file, c)
		}
	}
}

func addFloatingPortal(p netip.AddrPort, file []netip.AddrPort, c *target.Config) {
	if !(addedPortal{p}).covered(slices.Concat(file, c.Optional)) {
		c.Floating, c.Optional = append(c.Floating, p), append(c.Optional, p)
	}
}

func (w *portalFeature) act(ctx context.Context, want *desired, gate string, failure error) bool {
	w.takeOver(ctx, want, gate)
	now := append(w.reports(ctx, want, failure), w.takeovers.reports(want.node)...)
	if was := w.last.Swap(&now); was == nil || !slices.Equal(*was, now) {
		w.link.Changed()
	}
	return w.takeovers.any()
}

func (w *portalFeature) report(d *ipc.StorageDetail) {
	if now := w.last.Load(); now != nil {
		d.Portals = slices.Clone(*now)
	}
	w.mu.Lock()
	want := w.mu.want
	w.mu.Unlock()
	if want == nil {
		return
	}
	if unbound := unboundSessions(want, w.srv.Sessions); unbound != nil {
		d.Said.Add(ipc.AddressesFeature, ipc.AddressesReport{Unbound: unbound})
	}
}

// end does nothing, because the goroutine of each address releases that address.
func (*portalFeature) end() {}

// addedPortal is a portal of this node's record in the cluster.
type addedPortal struct{ netip.AddrPort }

func addedTo(want *desired) []addedPortal {
	var out []addedPortal
	if r := want.members.Members[want.node]; r != nil {
		for _, s := range r.Portals {
			if p, err := netip.ParseAddrPort(s); err == nil { // validated when it was recorded
				out = append(out, addedPortal{p})
			}
		}
	}
	return out
}

// covered reports whether a portal in the configuration file already serves this address. That
// happens if the record was created when the cluster did not know the file's portals, or before the
// file was changed.
func (p addedPortal) covered(file []netip.AddrPort) bool {
	_, ok := p.by(file)
	return ok
}

func (p addedPortal) by(file []netip.AddrPort) (netip.AddrPort, bool) {
	i := slices.IndexFunc(file, func(f netip.AddrPort) bool {
		a, b := f.Addr().Unmap(), p.Addr()
		return f.Port() == p.Port() && (a == b || a.IsUnspecified() && (a.Is6() || b.Is4()))
	})
	if i < 0 {
		return netip.AddrPort{}, false
	}
	return file[i], true
}

// unopened returns the errors of the portals that are not open, or nil if all are open.
func unopened(s *target.Server) error {
	bad := s.Unopened()
	var all error
	for _, p := range slices.SortedFunc(maps.Keys(bad), netip.AddrPort.Compare) {
		all = errors.Join(all, bad[p])
	}
	return all
}

// reports returns the state of the portals: first those of the configuration file, in order, then
// those of the record. failure is the error from configuring the target as a whole.
func (w *portalFeature) reports(ctx context.Context, want *desired, failure error) []api.Portal {
	bad := w.srv.Unopened()
	state := func(p netip.AddrPort) (string, string) {
		if _, ok := w.srv.Addr(p); ok {
			if !want.floats(p.Addr()) && freebind.Missing(ctx, p.String()) {
				return "failed", "no interface has the address " + p.Addr().String()
			}
			return "open", ""
		}
		switch {
		case bad[p] != nil:
			return "failed", bad[p].Error()
		case failure != nil:
			return "failed", failure.Error()
		}
		return "closed", ""
	}
	var out []api.Portal
	var file []netip.AddrPort
	for i, p := range w.filePortals {
		x := api.Portal{Node: want.node, Address: w.cfg.Listen.ISCSI[i], From: "file", State: "failed"}
		if p.err != nil {
			x.Error = p.err.Error()
		} else {
			x.State, x.Error = state(p.at)
			file = append(file, p.at)
		}
		out = append(out, x)
	}
	for _, p := range addedTo(want) {
		at := p.AddrPort
		if f, ok := p.by(file); ok {
			at = f
		}
		x := api.Portal{Node: want.node, Address: p.String(), From: "cluster"}
		x.State, x.Error = state(at)
		out = append(out, x)
	}
	return out
}
