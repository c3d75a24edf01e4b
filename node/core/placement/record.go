package placement

import (
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Unrecorded returns the paths that the sessions show and the cluster state does not have yet. The hosts
// of a disk need no record, because the attachment proves that they use the volume.
func (p *Paths) Unrecorded() (out []storage.HostPaths) {
	st := p.view.Storage
	for _, iqn := range slices.Sorted(maps.Keys(p.logins)) {
		t := st.Targets[iqn]
		if t.Disk != "" && st.Paths[iqn] == nil || len(p.logins[iqn]) > storage.MaxRecordedHosts {
			continue
		}
		for _, initiator := range slices.Sorted(maps.Keys(p.logins[iqn])) {
			if h := p.unrecorded(t, initiator); len(h.Nodes)+len(h.LUNs) > 0 || h.From != "" {
				out = append(out, h)
			}
		}
	}
	return out
}

func (p *Paths) unrecorded(t *storage.Target, initiator string) storage.HostPaths {
	var old storage.HostPaths
	if r := p.view.Storage.Paths[t.IQN][initiator]; r != nil {
		old = *r
	}
	h := storage.HostPaths{Target: t.IQN, Initiator: initiator}
	logins := p.logins[t.IQN][initiator]
	moved := old.From == "" || !slices.ContainsFunc(logins, func(l login) bool { return l.from == old.From })
	for _, l := range logins {
		if moved {
			h.From = max(h.From, l.from)
		}
		if !l.floating && !slices.Contains(old.Nodes, l.node) {
			h.Nodes = append(h.Nodes, l.node)
		}
		for _, n := range l.luns {
			if t.LUNs[n] == nil || p.view.Storage.Volumes[t.LUNs[n].Volume].Config.Primary != l.node {
				continue
			}
			if _, known := slices.BinarySearch(old.LUNs, n); !known || slices.Contains(old.Stranded, n) {
				h.LUNs = append(h.LUNs, n)
			}
		}
	}
	return h
}

// Abandoned returns the records that mark the hosts which a forced handover of v to a node cuts off.
// The leader does not move the volume back for these hosts.
func (p *Paths) Abandoned(v *storage.Volume, to string) (out []storage.HostPaths) {
	stranded := p.Consider(v, to).Stranded
	for _, x := range p.Together(v) {
		for _, l := range p.luns[x.Config.UUID] {
			for _, initiator := range slices.Sorted(maps.Keys(p.logins[l.Target])) {
				name := newHost(x, initiator).name
				user := func(h *host) bool { return h.name == name && h.dependsOn(x.Config.Primary) }
				if slices.Contains(stranded, name) && len(p.hostsWhere(x, user)) > 0 {
					out = append(out, storage.HostPaths{Target: l.Target, Initiator: initiator, Stranded: []int{l.Number}})
				}
			}
		}
	}
	return out
}

// Records returns the recorded paths, sorted by target and initiator.
func (p *Paths) Records() []api.HostPaths {
	out, all := []api.HostPaths{}, p.view.Storage.Paths
	for _, iqn := range slices.Sorted(maps.Keys(all)) {
		for _, initiator := range slices.Sorted(maps.Keys(all[iqn])) {
			r := all[iqn][initiator]
			h := api.HostPaths{Initiator: initiator, Target: iqn, Nodes: append([]string{}, r.Nodes...),
				LUNs: append([]int{}, r.LUNs...), LoggedIn: []string{}}
			for _, l := range p.logins[iqn][initiator] {
				h.LoggedIn = append(h.LoggedIn, l.node)
			}
			h.LoggedIn = slices.Compact(h.LoggedIn)
			out = append(out, h)
		}
	}
	return out
}
