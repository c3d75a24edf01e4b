package target

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/iscsi"
)

var errNoTargets = errors.New("discovery found no target at this address that allows the initiator")

// sendTargets answers SendTargets (RFC 7143 annex C).
func (s *Server) sendTargets(c *conn, what string) (out []iscsi.Pair) {
	names, here, ok := s.shownTo(c, what)
	if !ok {
		return []iscsi.Pair{{Key: iscsi.KeySendTargets, Value: iscsi.Rejected}}
	}
	if what == "All" && len(names) == 0 {
		// The initiator will not try to log in, so this event is the only trace of its mistake.
		s.publishEvent(c.s.event(EventRefused, errNoTargets))
	}
	if s.opt.Elsewhere != nil {
		for i, more := range s.opt.Elsewhere(c.local.Addr(), names) {
			here[i] = append(here[i], more...)
		}
	}
	for i, name := range names {
		out = append(out, iscsi.Pair{Key: iscsi.KeyTargetName, Value: name})
		for _, p := range here[i] {
			out = append(out, iscsi.Pair{Key: iscsi.KeyTargetAddress, Value: p.String()})
		}
	}
	return out
}

// shownTo returns the targets that SendTargets lists, with their local portals. ok is false if the
// query is not allowed in this type of session.
func (s *Server) shownTo(c *conn, what string) (names []string, here [][]iscsi.Portal, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	discovery := c.s.tgt == nil
	var asked []string
	switch {
	case what == "All" && discovery:
		asked = slices.Sorted(maps.Keys(s.targets))
	case what == "" && !discovery:
		asked = []string{c.s.tgt.iqn}
	case what != "" && what != "All":
		asked = []string{iscsi.NormalizeName(what)}
	default:
		return nil, nil, false
	}

	floating := slices.ContainsFunc(s.floating, func(p netip.AddrPort) bool { return p.Addr() == c.local.Addr() })
	address := s.address(c.local.Addr())
	for _, name := range asked {
		n := s.targets[name]
		if n == nil || !address.exposes(name) {
			continue
		}
		t := n.conf.Load()
		if !t.ACL.Allows(c.s.name, c.remote.Addr()) {
			continue
		}
		var at []iscsi.Portal
		for _, p := range t.Portals {
			l := s.listeners[p]
			if l == nil || slices.Contains(s.floating, p) != floating || floating && p.Addr() != c.local.Addr() {
				continue
			}
			a := p.Addr()
			if a.IsUnspecified() {
				a = c.local.Addr()
			}
			tag := cmp.Or(address.portOf(name), t.TPGT)
			at = append(at, iscsi.Portal{Host: a.String(), Port: l.addr.Port(), TPGT: tag, HasTPGT: true})
		}
		names, here = append(names, name), append(here, at)
	}
	return names, here, true
}
