package status

import (
	"fmt"
	"maps"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/targetname"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/admission"
)

// Targets returns the cluster's targets with their LUNs, sorted by TID.
func Targets(p View) []api.Target { return targetsOf(p, Volumes(p)) }

// Target returns one target without computing the others. name is the IQN, or a suffix of it that
// follows a colon or dot.
func Target(p View, name string) (api.Target, error) {
	t, err := findTarget(p, name)
	if err != nil {
		return api.Target{}, err
	}
	return newTargets(p).target(t, func(uuid string) (a api.Volume) {
		if v := p.Storage.Volumes[uuid]; v != nil {
			a = volumeOf(p, v, nil)
		}
		return a
	}), nil
}

// LUN returns one LUN of a target.
func LUN(p View, target string, number int) (api.LUN, error) {
	t, err := findTarget(p, target)
	if err != nil {
		return api.LUN{}, err
	}
	l := t.LUNs[number]
	if l == nil {
		return api.LUN{}, api.Errorf(api.CodeNotFound, "clusteradm lun list",
			"LUN %d not found: it was deleted during the request", number)
	}
	var a api.Volume
	if v := p.Storage.Volumes[l.Volume]; v != nil {
		a = volumeOf(p, v, nil)
	}
	return lunOf(p, l, a), nil
}

// LUNs returns the LUNs of all targets, in the order of the targets.
func LUNs(p View) []api.LUN { return lunsOf(Targets(p)) }

func lunsOf(targets []api.Target) []api.LUN {
	out := []api.LUN{}
	for _, t := range targets {
		out = append(out, t.LUNs...)
	}
	return out
}

// findTarget prefers the target that was created under the name, and then the oldest that matches it.
func findTarget(p View, name string) (*storage.Target, error) {
	if t := p.Storage.Targets[strings.ToLower(name)]; t != nil {
		return t, nil
	}
	var hit *storage.Target
	exact := false
	for iqn, t := range p.Storage.Targets {
		if !targetname.Matches(name, iqn) {
			continue
		}
		created := targetname.CreatedAs(name, p.Members.Name, iqn)
		if hit == nil || created && !exact || created == exact && t.TID < hit.TID {
			hit, exact = t, created
		}
	}
	if hit == nil {
		return nil, api.Errorf(api.CodeNotFound, "clusteradm target list", "target %q not found", name)
	}
	return hit, nil
}

func targetsOf(p View, vols []api.Volume) []api.Target {
	byID := make(map[string]*api.Volume, len(vols))
	for i := range vols {
		byID[vols[i].UUID] = &vols[i]
	}
	x := newTargets(p)
	out := []api.Target{}
	for _, t := range p.Storage.ListTargets() {
		out = append(out, x.target(&t, func(uuid string) (a api.Volume) {
			if v := byID[uuid]; v != nil {
				a = *v
			}
			return a
		}))
	}
	return out
}

// targets holds the data that all target documents share.
type targets struct {
	p        View
	portals  []string
	sessions map[string]int // by target
}

func newTargets(p View) *targets {
	x := &targets{p: p, portals: []string{}, sessions: map[string]int{}}
	for _, l := range p.Leases {
		for _, s := range l.Sessions {
			x.sessions[s.Target]++
		}
	}
	for _, r := range p.Members.List() {
		if r.Active() && r.Roles.Storage {
			for _, ad := range r.LoginAddresses() {
				x.portals = append(x.portals, fmt.Sprintf("%s,%d", ad, r.Index))
			}
		}
	}
	return x
}

// target returns the document of one target. The function volume returns the document of a volume,
// or the zero value if the volume does not exist.
func (x *targets) target(t *storage.Target, volume func(uuid string) api.Volume) api.Target {
	a := api.Target{IQN: t.IQN, TID: t.TID, Alias: t.Alias, LUNs: []api.LUN{},
		Portals: append(floatingPortalsOf(&x.p, t.IQN), x.portals...), Addresses: addressesOf(&x.p, t.IQN),
		Sessions: x.sessions[t.IQN],
		ACL: api.ACL{Open: t.ACL.Open, Initiators: append([]string{}, t.ACL.Initiators...),
			Addresses: append([]string{}, t.ACL.CIDRs...), Accounts: maps.Clone(t.ACL.Accounts), Closed: t.ACL.Closed},
		Access:   admission.Of(t).String(),
		Incoming: t.Auth.Incoming, Outgoing: t.Auth.Outgoing, Params: t.Params, Offline: t.Offline}
	if t.Offline {
		a.Access = "no initiator may log in, because the target is offline"
	}
	for _, n := range t.Numbers() {
		a.LUNs = append(a.LUNs, lunOf(x.p, t.LUNs[n], volume(t.LUNs[n].Volume)))
	}
	return a
}

func lunOf(p View, l *storage.LUN, v api.Volume) api.LUN {
	x := api.LUN{Target: l.Target, LUN: l.Number, Volume: v.Name, Generation: l.Generation, ReadOnly: l.ReadOnly, Shared: l.Shared,
		Removable: l.Removable, NoCache: l.NoCache, State: v.Health, URLs: []string{}}
	sv := p.Storage.Volumes[l.Volume]
	if sv == nil {
		return x
	}
	x.WWID = sv.Identity.WWID()
	for _, ip := range p.Storage.AddressesOf(l.Target) {
		x.URLs = append(x.URLs, fmt.Sprintf("iscsi://%s/%s/%d", FloatingPortal(&p, ip), l.Target, l.Number))
	}
	var paths []string // the primary first; the others are standby paths
	for _, r := range v.Members {
		if sv.Config.InSync(r.Node) {
			paths = append(paths, r.Node)
		}
	}
	if sv.Reaches() {
		paths = sv.Paths(p.Members.Storage())
	}
	for _, n := range paths {
		if at := p.Members.Members[n]; at != nil {
			for _, ad := range at.LoginAddresses() {
				x.URLs = append(x.URLs, fmt.Sprintf("iscsi://%s/%s/%d", ad, l.Target, l.Number))
			}
		}
	}
	return x
}
