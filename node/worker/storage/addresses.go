package storage

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/target"
)

// This file decides what a node does with each floating address. takeover.go carries that out.

// addressPlan is the decision about one floating address in one round.
type addressPlan struct {
	conf target.Address
	// keep is set if this node may keep the address, and take if it may also add the address.
	keep, take bool
	// gates holds the gates of the volumes that this node serves at the address.
	gates []*VolumeGate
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

// planAddresses returns the plans of all floating addresses, sorted by address.
func planAddresses(want *desired, gate string, now env.Boot, local func(id string) localVolume) []addressPlan {
	homes := want.floatingAddresses()
	byAddress := map[string]addressPlan{}
	for _, g := range want.storage.Groups() {
		first, _ := netip.ParseAddr(g.Addresses[0])
		x := planGroup(want, groupHolder(want, g.Volumes, homes[first]), g.Volumes, now, local)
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

// planGroup returns the plan for the addresses of a group, which the given node should hold. The addresses open
// with the first volume that they can serve, and the target holds the commands for the others (SAFETY §4.18).
func planGroup(want *desired, node string, volumes []string, now env.Boot, local func(id string) localVolume) addressPlan {
	x := addressPlan{keep: node == want.node}
	var destinations, elsewhere []string // of the served volumes that will leave, and the nodes of the others
	for _, id := range volumes {
		rec, v := want.storage.Volumes[id], local(id)
		switch {
		case rec == nil || rec.State == fsmstorage.Removing || rec.Withheld():
			x.conf.Failed = append(x.conf.Failed, id)
		case rec.Config.Primary != want.node || v.gate == nil:
			elsewhere = append(elsewhere, rec.Config.Primary)
		case (v.handing || v.gate.handsOver()) && prefersOtherNode(want, rec):
			x.keep = false // a planned move has begun
		case rec.State == fsmstorage.Ready && !v.handing && v.gate.admitsWrites(now):
			x.gates = append(x.gates, v.gate)
			if prefersOtherNode(want, rec) && !rec.Stay { // the leader ends a move that stalls, but keeps a pin
				destinations = append(destinations, rec.Config.Preferred)
			}
		}
	}
	halfMoved := slices.ContainsFunc(destinations, func(to string) bool { return slices.Contains(elsewhere, to) })
	x.take = x.keep && !halfMoved && (len(x.gates) > 0 || len(x.conf.Failed) == len(volumes))
	return x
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
