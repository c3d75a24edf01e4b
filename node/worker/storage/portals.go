package storage

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/target"
)

// portalFeature opens the portals in this node's member record in addition to those in its
// configuration file. It also moves portal addresses to the right node.
type portalFeature struct {
	*worker
	takeovers takeovers
	last      atomic.Pointer[[]api.Portal] // portal states after the last round
}

func (w *portalFeature) configure(want *desired, file []netip.AddrPort, c *target.Config) {
	for _, p := range addedTo(want) {
		if !p.covered(file) {
			c.Optional = append(c.Optional, p.AddrPort)
		}
	}
	c.Floating, c.Refuse = w.floats(want, slices.Concat(file, c.Optional)), w.takeovers.refused()
	c.Optional = slices.Concat(c.Optional, c.Floating)
}

func (w *portalFeature) act(ctx context.Context, want *desired, gate string, failure error) bool {
	w.takeOver(ctx, want, gate)
	now := append(w.reports(want, failure), w.takeovers.reports(want.node)...)
	if was := w.last.Swap(&now); was == nil || !slices.Equal(*was, now) {
		w.link.Changed()
	}
	return w.takeovers.any()
}

func (w *portalFeature) report(d *ipc.StorageDetail) {
	if now := w.last.Load(); now != nil {
		d.Portals = slices.Clone(*now)
	}
}

func (w *portalFeature) end() { w.takeovers.dropAll(w.log) }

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

// unopened returns the errors of the record's portals that are not open, or nil if all are open.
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
func (w *portalFeature) reports(want *desired, failure error) []api.Portal {
	bad := w.srv.Unopened()
	state := func(p netip.AddrPort) (string, string) {
		if _, ok := w.srv.Addr(p); ok {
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
	file, err := portals(w.cfg.Listen.ISCSI)
	for i, s := range w.cfg.Listen.ISCSI {
		x := api.Portal{Node: want.node, Address: s, From: "file", State: "failed"}
		if err != nil {
			x.Error = err.Error()
		} else {
			x.State, x.Error = state(file[i])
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
