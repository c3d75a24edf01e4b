package storage

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// filePortal is an entry of listen.iscsi.
type filePortal struct {
	at  netip.AddrPort // at is invalid until the entry has been resolved.
	err error          // err is the reason why at is invalid.
}

// resolvePortals returns the distinct addresses of listen.iscsi, and fails only if there is none. A name that no
// longer resolves keeps its address, because the name server may be on a dead network.
func (w *worker) resolvePortals() (out []netip.AddrPort, err error) {
	if w.filePortals == nil {
		w.filePortals = make([]filePortal, len(w.cfg.Listen.ISCSI))
	}
	for i, s := range w.cfg.Listen.ISCSI {
		p := &w.filePortals[i]
		if at, err := resolvePortal(s); err == nil || !p.at.IsValid() {
			p.at, p.err = at, err
		}
		if err = errors.Join(err, p.err); p.err == nil && !slices.Contains(out, p.at) {
			out = append(out, p.at)
		}
	}
	if len(out) == 0 {
		return nil, err
	}
	return out, nil
}

// resolvePortal returns the address of an entry of listen.iscsi, which may have a host name.
func resolvePortal(s string) (netip.AddrPort, error) {
	if strings.HasPrefix(s, ":") {
		s = "0.0.0.0" + s
	}
	p, err := netip.ParseAddrPort(s)
	if err == nil {
		return p, nil
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return p, fmt.Errorf("portal %q: %w", s, err)
	}
	ips, err := net.LookupHost(host)
	if err != nil || len(ips) == 0 {
		return p, errors.Join(fmt.Errorf("invalid portal %q: the address is missing", s), err)
	}
	if p, err = netip.ParseAddrPort(net.JoinHostPort(ips[0], port)); err != nil {
		return p, fmt.Errorf("portal %q: %w", s, err)
	}
	return p, nil
}
