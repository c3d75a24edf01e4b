package storage

import (
	"net/netip"
	"strings"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// otherPortals returns, for each target, the portals of other nodes at which hosts can reach its
// disks. It includes nodes that are temporarily down, because open-iscsi forgets portals that a
// discovery omits. A host that connected to a floating address uses a single path and gets no other
// portals.
func (w *worker) otherPortals(at netip.Addr, targets []string) [][]iscsi.Portal {
	w.mu.Lock()
	want := w.mu.want
	w.mu.Unlock()
	if want == nil || want.floats(at) {
		return nil
	}
	out := make([][]iscsi.Portal, len(targets))
	for _, r := range want.members.List() {
		if r.Name == want.node || !r.Roles.Storage || r.Status == members.Joining || r.Status == members.Left {
			continue
		}
		ports := want.fixed(&r)
		for i, name := range targets {
			if t := want.storage.Targets[strings.ToLower(name)]; t != nil && want.storage.ReachedAt(t, r.Name) {
				out[i] = append(out[i], ports...)
			}
		}
	}
	return out
}

// fixed returns the portals of a node that are not on floating addresses.
func (d *desired) fixed(r *members.Record) (out []iscsi.Portal) {
	for _, s := range r.LoginAddresses() {
		if p, err := netip.ParseAddrPort(s); err == nil && !p.Addr().IsUnspecified() && !d.floats(p.Addr()) {
			out = append(out, iscsi.Portal{Host: p.Addr().String(), Port: p.Port(), TPGT: uint16(r.Index), HasTPGT: true})
		}
	}
	return out
}

// floats reports whether a is a floating address, which follows the volumes.
func (d *desired) floats(a netip.Addr) bool {
	_, found := d.floatingAddresses()[a.Unmap()]
	return found
}
