package storage

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// otherPortals returns, for each target, the portals of other nodes at which hosts can reach its
// disks. It includes nodes that are temporarily down, because open-iscsi forgets portals that a
// discovery omits. A host that connected to a floating address uses a single path and gets no other
// portals. The portals of a node on the network of at come first.
func (w *worker) otherPortals(at netip.Addr, targets []string) [][]iscsi.Portal {
	w.mu.Lock()
	want := w.mu.want
	w.mu.Unlock()
	if want == nil || want.floats(at) {
		return nil
	}
	out := make([][]iscsi.Portal, len(targets))
	nearby := want.portalsNear(at)
	for _, r := range want.members.List() {
		if r.Name == want.node || !r.Roles.Storage || r.Status == members.Joining || r.Status == members.Left {
			continue
		}
		var ports []iscsi.Portal
		for _, p := range want.fixed(&r, nearby[r.Name]) {
			ports = append(ports, iscsi.Portal{Host: p.Addr().String(), Port: p.Port(), TPGT: uint16(r.Index), HasTPGT: true})
		}
		for i, name := range targets {
			if t := want.storage.Targets[strings.ToLower(name)]; t != nil && want.storage.ReachedAt(t, r.Name) {
				out[i] = append(out[i], ports...)
			}
		}
	}
	return out
}

// portalsNear returns, by node, the addresses of wildcard portals whose subnet contains the local address at. It omits
// an address that several nodes have, such as that of a NAT interface or a container bridge.
func (d *desired) portalsNear(at netip.Addr) map[string][]netip.AddrPort {
	var all map[string][]ipc.NetworkPortal
	if json.Unmarshal(d.features[ipc.ListenFeature], &all) != nil { // a control process of release 0.4.0 sends none
		return nil
	}
	at = at.Unmap()
	out, owner, shared := map[string][]netip.AddrPort{}, map[netip.Addr]string{at: d.node}, map[netip.Addr]bool{}
	for node, portals := range all {
		for _, x := range portals {
			p, err := netip.ParsePrefix(x.Prefix)
			if err != nil || !p.Contains(at) {
				continue
			}
			if other, found := owner[p.Addr()]; found && other != node {
				shared[p.Addr()] = true
			}
			owner[p.Addr()], out[node] = node, append(out[node], netip.AddrPortFrom(p.Addr(), x.Port))
		}
	}
	for node := range out {
		out[node] = slices.DeleteFunc(out[node], func(p netip.AddrPort) bool { return shared[p.Addr()] })
	}
	return out
}

// fixed returns the portals in nearby and then those in the record of a node, except those on floating addresses.
func (d *desired) fixed(r *members.Record, nearby []netip.AddrPort) (out []netip.AddrPort) {
	all := slices.Clone(nearby)
	for _, s := range r.LoginAddresses() {
		if p, err := netip.ParseAddrPort(s); err == nil {
			all = append(all, p)
		}
	}
	for _, p := range all {
		if !p.Addr().IsUnspecified() && !d.floats(p.Addr()) && !slices.Contains(out, p) {
			out = append(out, p)
		}
	}
	return out
}

// floats reports whether a is a floating address, which follows the volumes.
func (d *desired) floats(a netip.Addr) bool {
	_, found := d.floatingAddresses()[a.Unmap()]
	return found
}
