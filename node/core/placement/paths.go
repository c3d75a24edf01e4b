package placement

import (
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Paths indexes how the hosts reach the volumes, according to one view of the leader. Every move of a
// primary or a replica consults it. It is not safe for concurrent use.
type Paths struct {
	view   *status.NodeInput
	logins map[string]map[string][]login // by target and lowercase initiator name
	luns   map[string][]*storage.LUN     // of the targets with a session or a record, by volume UUID
	// floating is the set of floating addresses, including those of the takeover mode serve.
	floating map[string]bool
	groups   []*group
	groupOf  map[string]*group // by volume UUID
	hosts    map[string][]host // caches hostsOf, by volume UUID
	assigned map[string]int    // the primaries that Assign has added, by node

	badPortals map[string]bool // caches hasBadPortals
}

// login is a session with a node that holds its lease.
type login struct {
	node     string
	from     string // the host's IP address if the session uses a floating address
	luns     []int  // the LUNs that the session has addressed; empty if there are none
	floating bool   // the session uses a floating address
	local    bool   // the host runs on the node

	transferred                    bool // the session has read or written data
	standbyRepeated, standbyFailed bool // see api.Session
}

// addressed reports whether the session is known to have sent a command to a LUN.
func (l *login) addressed(lun int) bool {
	_, found := slices.BinarySearch(l.luns, lun)
	return found
}

// host is one initiator's access to one volume, or that of all hosts behind a floating address.
type host struct {
	name   string
	target string
	// live lists the nodes with which the host has a session. It is empty if the host is switched off.
	live []string
	// using lists the nodes of live whose session may be for this volume. A hypervisor opens one
	// session for each disk, and all of them have the same initiator name.
	using []string
	// seeks is set if one of the sessions has sent a command to the volume.
	seeks  bool
	runsOn string   // the node on which the host is known to run, or ""
	known  []string // the nodes at which the host has logged in before
	// uses is set if the host is known to use the volume, and not only other LUNs of the target.
	uses bool
	// attached is set if the host has attached the volume as a disk, so it logs in to new replicas.
	attached bool
	// hasRemoteSession is set for a floating address at which a host on another machine seems to be logged in.
	hasRemoteSession bool
	// floats is set if the host uses a floating address, so its path follows the volume.
	floats bool
	fixed  bool // one of the sessions, for any LUN, does not use a floating address
	forced bool // an operator has taken the volume from the host with a forced handover
	// address is set if this is not an initiator but a floating address. Then live lists the nodes
	// with a link for the address, and using those that hosts are not suspected to have lost.
	address bool
}

// reaches reports whether the host could use the volume on a node.
func (h *host) reaches(node string) bool { return h.floats || slices.Contains(h.live, node) }

// dependsOn reports whether the host may be using the volume through one of the node's own portals.
func (h *host) dependsOn(node string) bool {
	return !h.floats && (slices.Contains(h.using, node) || h.uses && slices.Contains(h.live, node))
}

// misses reports whether the host is running and looks for the volume on other nodes than primary. An
// address also misses a primary without a link if no other node has one.
func (h *host) misses(primary string) bool {
	if h.address {
		return !slices.Contains(h.live, primary) || len(h.using) > 0 && !slices.Contains(h.using, primary)
	}
	return h.seeks && !slices.Contains(h.live, primary)
}

// FloatingPortals returns the set of the addresses that have the takeover mode serve.
func FloatingPortals(nodes *members.State) map[string]bool {
	out := map[string]bool{}
	for _, r := range nodes.Members {
		for ip, mode := range r.Takeover {
			if mode == members.TakeoverServe {
				out[ip] = true
			}
		}
	}
	return out
}

// NewPaths returns the paths in a view. It uses only the view's Storage, Members and Leases.
func NewPaths(view *status.NodeInput) *Paths {
	p := &Paths{view: view, logins: map[string]map[string][]login{}, luns: map[string][]*storage.LUN{},
		floating: FloatingPortals(view.Members), hosts: map[string][]host{}, assigned: map[string]int{}}
	for ip := range view.Storage.Addresses {
		p.floating[ip] = true
	}
	for _, node := range slices.Sorted(maps.Keys(view.Leases)) {
		if l := view.Leases[node]; l.Left > 0 {
			for i := range l.Sessions {
				p.addSession(node, &l.Sessions[i])
			}
		}
	}
	for iqn, t := range view.Storage.Targets {
		if p.logins[iqn] != nil || view.Storage.Paths[iqn] != nil {
			for _, l := range t.LUNs {
				p.luns[l.Volume] = append(p.luns[l.Volume], l)
			}
		}
	}
	p.findGroups()
	return p
}

func (p *Paths) addSession(node string, s *api.Session) {
	if p.view.Storage.Targets[s.Target] == nil { // a discovery session, or the target was just deleted
		return
	}
	l := login{node: node, luns: s.LUNs, floating: p.floating[ipOf(s.Local)], local: p.isLocal(node, s),
		transferred: s.ReadBytes+s.WriteBytes > 0, standbyRepeated: s.StandbyRepeated, standbyFailed: s.StandbyFailed}
	if l.floating && !p.floating[ipOf(s.Address)] { // a guest on the holder has the floating address as its source
		l.from = ipOf(s.Address)
	}
	if p.logins[s.Target] == nil {
		p.logins[s.Target] = map[string][]login{}
	}
	name := strings.ToLower(s.Initiator)
	p.logins[s.Target][name] = append(p.logins[s.Target][name], l)
}

// hostsOf returns the hosts that use or may use a volume, sorted by name, and then its floating addresses.
func (p *Paths) hostsOf(v *storage.Volume) []host {
	id := v.Config.UUID
	out, cached := p.hosts[id]
	if cached || p.luns[id] == nil && p.groupOf[id] == nil {
		return out
	}
	all := map[string]*host{}
	for _, l := range p.luns[id] {
		of := func(initiator string) *host {
			if all[initiator] == nil {
				all[initiator] = newHost(v, initiator)
			}
			h := all[initiator]
			h.target = max(h.target, l.Target)
			return h
		}
		for initiator, logins := range p.logins[l.Target] {
			for i := range logins {
				of(initiator).addLogin(&logins[i], l.Number, p.groupOf[id] != nil)
			}
		}
		for initiator, r := range p.view.Storage.Paths[l.Target] {
			h := of(initiator)
			h.known, h.forced = append(h.known, r.Nodes...), h.forced || slices.Contains(r.Stranded, l.Number)
			_, used := slices.BinarySearch(r.LUNs, l.Number)
			h.uses = h.uses || used || h.forced
		}
	}
	for _, initiator := range slices.Sorted(maps.Keys(all)) {
		if h := all[initiator]; h.uses || len(h.using) > 0 {
			// A hypervisor whose guest has stopped keeps the sessions of its other guests, and those follow the group.
			h.floats = h.floats || p.groupOf[id] != nil && len(h.live) > 0 && !h.fixed
			out = append(out, *h)
		}
	}
	if g := p.groupOf[id]; g != nil {
		out = append(out, g.links...)
	}
	p.hosts[id] = out
	return out
}

func newHost(v *storage.Volume, initiator string) *host {
	if v.Disk != nil {
		for _, h := range v.Disk.Hosts {
			if strings.EqualFold(h.Initiator, initiator) {
				return &host{name: h.Name, attached: true, uses: true}
			}
		}
	}
	return &host{name: initiator}
}

// addLogin adds a session with a target in which the volume has the number lun.
func (h *host) addLogin(l *login, lun int, grouped bool) {
	h.live, h.fixed = append(h.live, l.node), h.fixed || !l.floating
	if l.local {
		h.runsOn = l.node
	}
	if len(l.luns) == 0 || l.addressed(lun) {
		h.using, h.floats = append(h.using, l.node), h.floats || l.floating
		h.seeks = h.seeks || l.addressed(lun)
		h.uses = h.uses || grouped && l.floating && l.addressed(lun)
	}
}

// usedVolumes returns the ready volumes that may have hosts, sorted by name.
func (p *Paths) usedVolumes() (out []*storage.Volume) {
	for id := range p.luns {
		if v := p.view.Storage.Volumes[id]; v != nil && v.State == storage.Ready && p.groupOf[id] == nil {
			out = append(out, v)
		}
	}
	for _, g := range p.groups {
		out = append(out, g.volumes...)
	}
	slices.SortFunc(out, func(a, b *storage.Volume) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// hostsWhere returns the names of the hosts of a volume for which match returns true.
func (p *Paths) hostsWhere(v *storage.Volume, match func(*host) bool) (names []string) {
	hosts := p.hostsOf(v)
	for i := range hosts {
		if match(&hosts[i]) {
			names = append(names, hosts[i].name)
		}
	}
	return names
}

// InUse reports whether an initiator that may use a volume is logged in to its primary.
func (p *Paths) InUse(v *storage.Volume) bool {
	return len(p.hostsWhere(v, func(h *host) bool {
		return !h.address && (h.floats || h.dependsOn(v.Config.Primary))
	})) > 0
}

// served reports whether the primary of a volume has reported to this leader that it serves the volume.
// Only then is the list of its sessions complete.
func (p *Paths) served(v *storage.Volume) bool {
	l := p.view.Leases[v.Config.Primary]
	return l.Left > 0 && status.ReplicaWorks(l.Report(v.Config.UUID), "serving")
}
