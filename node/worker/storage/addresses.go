package storage

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/target"
)

// This file decides what a node does with each floating address. takeover.go carries that out.

// An address that could serve some volumes waits only so long for the others, so that one dead volume
// does not block them all (SAFETY §4.18).
const (
	// groupPatience applies to a volume of which the holder has a replica.
	groupPatience = 30 * time.Second
	// reunionPatience applies to the other volumes. It lets the leader move the group to a better node.
	reunionPatience = 10 * time.Second
)

// addressPlan is the decision about one floating address in one round.
type addressPlan struct {
	conf target.Address
	// keep is set if this node may keep the address, and take if it may also add the address.
	keep, take bool
	// gates holds the gates of the volumes that this node serves at the address.
	gates []*VolumeGate
}

// addressPlanner derives the plans from the records and the local replicas.
type addressPlanner struct {
	waits map[string]volumeWait // for each volume of a group
}

// volumeWait is the state of an address's wait for one volume. It is zero while the holder serves the volume.
type volumeWait struct {
	// since is when the volume began to hold up other volumes, or 0 if it holds up none.
	since env.Boot
	// failed is set if the address has stopped waiting. It stays set when the rest of the group moves.
	failed bool
}

// floatingAddresses returns the floating addresses, each with the node on which it was configured as a
// portal, or with "" if it is not a portal.
func (d *desired) floatingAddresses() map[netip.Addr]string {
	out := map[netip.Addr]string{}
	add := func(text, home string) {
		a, err := netip.ParseAddr(text)
		if err == nil {
			out[a] = home
		}
	}
	for text, a := range d.storage.Addresses {
		if !a.Portal {
			add(text, "")
		}
	}
	for _, r := range d.members.Members {
		for text, mode := range r.Takeover {
			if mode == members.TakeoverServe {
				add(text, r.Name)
			}
		}
	}
	return out
}

// holder returns the node that should hold an address for the given volumes, or "" if there is none.
// That is the active node that is the primary of most of them. In a tie, home wins, and then the
// lowest index.
func holder(want *desired, volumes []string, home string) (node string) {
	serves := map[string]int{}
	for _, id := range volumes {
		if v := want.storage.Volumes[id]; v != nil && v.State == fsmstorage.Ready {
			serves[v.Config.Primary]++
		}
	}
	for _, r := range want.members.List() { // in order of their index
		if !r.Active() || !r.Roles.Storage {
			continue
		}
		if node == "" || serves[r.Name] > serves[node] || serves[r.Name] == serves[node] && r.Name == home {
			node = r.Name
		}
	}
	return node
}

// groupHolder returns the node that should hold the addresses of a group.
func groupHolder(want *desired, volumes []string, home string) string {
	var ready []*fsmstorage.Volume
	for _, id := range volumes {
		if v := want.storage.Volumes[id]; v != nil && v.State == fsmstorage.Ready {
			ready = append(ready, v)
		}
	}
	node := fsmstorage.AddressHolder(ready, func(v *fsmstorage.Volume) string {
		if !want.isActive(v.Config.Primary) {
			return ""
		}
		return v.Config.Primary
	})
	return cmp.Or(node, holder(want, nil, home))
}

func (d *desired) isActive(node string) bool {
	r := d.members.Members[node]
	return r != nil && r.Active()
}

// exportedVolumes returns the volume of every LUN. A portal without bound targets follows all of them.
func exportedVolumes(want *desired) (out []string) {
	for _, t := range want.storage.Targets {
		for _, l := range t.LUNs {
			out = append(out, l.Volume)
		}
	}
	return out
}

// localVolume is what a plan needs to know about the local replica of a volume.
type localVolume struct {
	gate *VolumeGate // nil if this node has no replica
	// handing is set while a handover drains the gate.
	handing bool
}

// plan returns the plans of all floating addresses, sorted by address.
func (p *addressPlanner) plan(want *desired, gate string, now env.Boot, local func(id string) localVolume) []addressPlan {
	homes, waited := want.floatingAddresses(), p.waits
	p.waits = map[string]volumeWait{}
	byAddress := map[string]addressPlan{}
	for _, g := range want.storage.Groups() {
		first, _ := netip.ParseAddr(g.Addresses[0])
		x := p.planGroup(want, groupHolder(want, g.Volumes, homes[first]), g.Volumes, groupRound{now, gate == "serving", waited, local})
		for _, text := range g.Addresses {
			byAddress[text] = x
		}
	}

	var out []addressPlan
	for _, a := range slices.SortedFunc(maps.Keys(homes), netip.Addr.Compare) {
		x, bound := byAddress[a.String()]
		if !bound {
			x.keep = holder(want, exportedVolumes(want), homes[a]) == want.node
			x.take = x.keep
		}
		x.take = x.take && gate == "serving"
		x.conf.Addr, x.conf.Public, x.conf.Closed = a, homes[a] != "", !x.take
		if rec := want.storage.Addresses[a.String()]; rec != nil {
			x.conf.Port, x.conf.OwnPorts, x.conf.Targets = rec.Port, rec.NodePorts, rec.Targets
		}
		out = append(out, x)
	}
	return out
}

// groupRound holds the inputs that all groups of a round share.
type groupRound struct {
	now    env.Boot
	leased bool                  // this node has its lease, so its records are current
	waited map[string]volumeWait // addressPlanner.waits of the previous round
	local  func(id string) localVolume
}

// planGroup returns the plan for the addresses of a group, which the given node should hold.
func (p *addressPlanner) planGroup(want *desired, node string, volumes []string, r groupRound) addressPlan {
	mine := node == want.node
	x := addressPlan{keep: mine, take: mine}
	var missing []string
	usable := false // the address could serve a volume now
	for _, id := range volumes {
		rec := want.storage.Volumes[id]
		if rec == nil || rec.State != fsmstorage.Ready || rec.Withheld() {
			x.conf.Failed = append(x.conf.Failed, id)
			continue
		}
		v := r.local(id)
		served := rec.Config.Primary == want.node && v.gate != nil && !v.handing && v.gate.admitsWrites(r.now)
		if served {
			x.gates = append(x.gates, v.gate)
		}
		if rec.Config.Primary == node && (served || !mine) {
			p.waits[id], usable = volumeWait{}, r.leased
		} else {
			missing = append(missing, id)
		}
	}

	// A worker that has just started, or a group that is new, cannot tell which volumes hosts are using.
	established := slices.ContainsFunc(volumes, func(id string) bool {
		_, known := r.waited[id]
		return known
	})
	for _, id := range missing {
		rec := want.storage.Volumes[id]
		w, known := r.waited[id]
		switch {
		case w.failed:
		case !usable: // giving up would free no other volume, and would only fail the I/O of this one
			w.since = 0
		case !known && established:
			w.failed = true // no host has used the volume at this address, so it must not hold up the others
		default:
			w.since = cmp.Or(w.since, r.now)
			w.failed = r.now.Sub(w.since) >= patienceFor(want, rec, node)
		}
		p.waits[id] = w
		if w.failed {
			x.conf.Failed = append(x.conf.Failed, id)
			continue
		}
		x.take = false
		if rec.Config.Primary == want.node && prefersOtherNode(want, rec) {
			x.keep = false // a planned move has begun
		}
	}
	return x
}

// patienceFor returns how long a volume may hold up the other volumes of an address on the given node.
func patienceFor(want *desired, rec *fsmstorage.Volume, node string) time.Duration {
	switch {
	case rec.Shown(node):
		return groupPatience
	case slices.ContainsFunc(rec.Config.ISR, want.isActive):
		return reunionPatience
	}
	return 0 // neither this node nor another one can serve the volume
}

// prefersOtherNode reports whether a record requests a handover to a node that could take the volume.
func prefersOtherNode(want *desired, rec *fsmstorage.Volume) bool {
	to := rec.Config.Preferred
	return to != "" && to != want.node && (rec.Config.InSync(to) || rec.Reaches()) && !prefersInactiveNode(want, rec)
}

// localVolume returns the state of the local replica of a volume.
func (w *worker) localVolume(id string) localVolume {
	v := w.vols[id]
	if v == nil || v.member == nil {
		return localVolume{}
	}
	w.reps.mu.Lock()
	defer w.reps.mu.Unlock()
	return localVolume{gate: v.gate, handing: v.member.handing != 0 && !v.member.handed}
}

// unboundSessions returns the targets that have a session at a floating portal to which they are not
// bound, by address. It returns nil if there are none.
func unboundSessions(want *desired, sessions func() []target.SessionInfo) (out map[string][]string) {
	if len(want.storage.Addresses) == 0 {
		return nil
	}
	for _, s := range sessions() {
		ip := s.Local.Addr().String()
		a, t := want.storage.Addresses[ip], want.storage.Targets[s.Target]
		if a == nil || !a.Portal || t == nil || t.Disk != "" || a.Binds(t.IQN) || slices.Contains(out[ip], t.IQN) {
			continue
		}
		if out == nil {
			out = map[string][]string{}
		}
		out[ip] = append(out[ip], t.IQN)
		slices.Sort(out[ip])
	}
	return out
}
