package maintenance

import (
	"cmp"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// A floating portal gets an address record only after the last old storage worker has stopped. Until then,
// the node that serves the most LUNs holds the portal, so the handover of any volume can move it
// away from the volumes of its hosts.

// servedLUNs returns the number of LUNs that each node serves after the handovers in to.
func (t *topology) servedLUNs(to map[string]string) map[string]int {
	count, luns := map[string]int{}, t.Storage.AllLUNs()
	for _, v := range t.volumes {
		count[cmp.Or(to[v.Config.UUID], v.Config.Primary)] += len(luns[v.Config.UUID])
	}
	return count
}

// portalUsers returns, for each node that may hold a floating portal without a record, an initiator whose
// only path may be that portal.
func (t *topology) portalUsers() map[string]string {
	var portals []string
	for _, r := range t.Members.Members {
		for ip, mode := range r.Takeover {
			if mode == members.TakeoverServe && t.Storage.Addresses[ip] == nil {
				portals = append(portals, ip)
			}
		}
	}
	if len(portals) == 0 {
		return nil
	}
	users, count, most := map[string]string{}, t.servedLUNs(nil), 0
	for _, n := range count {
		most = max(most, n)
	}
	for node, l := range t.Leases {
		for _, s := range l.Sessions {
			ip, _, _ := net.SplitHostPort(s.Local) // an old worker does not report the portal
			if count[node] == most && (ip == "" || slices.Contains(portals, ip)) && s.Target != "" && !t.hasOtherPath(&s, node) {
				users[node] = s.Initiator
				break
			}
		}
	}
	return users
}

// hasOtherPath reports whether the initiator of a session on node is also logged in to that target on another node.
func (t *topology) hasOtherPath(s *api.Session, node string) bool {
	for other, l := range t.Leases {
		if other != node && slices.ContainsFunc(l.Sessions, func(x api.Session) bool {
			return x.Target == s.Target && strings.EqualFold(x.Initiator, s.Initiator)
		}) {
			return true
		}
	}
	return false
}

// keepPortals returns the destinations, by volume UUID, with which the handovers of moves leave the floating
// portals where their hosts need them. It returns no destinations if no host depends on such a portal.
func (t *topology) keepPortals(moves []*storage.Volume) (to map[string]string, found []api.Obstacle) {
	users := t.portalUsers()
	if len(users) == 0 {
		return nil, nil
	}
	holders := slices.Sorted(maps.Keys(users))
	next := map[string]string{}
	for _, holder := range holders {
		next[holder] = t.nextHolder(holder, moves)
	}
	to = map[string]string{}
	before := t.servedLUNs(nil)
	count := maps.Clone(before)
	for _, v := range moves {
		nodes, _ := t.destinations(v)
		node := next[holders[0]]
		if !slices.Contains(nodes, node) {
			node = slices.MinFunc(nodes, func(a, b string) int { return cmp.Compare(count[a], count[b]) })
		}
		if own := next[v.Config.Primary]; slices.Contains(nodes, own) {
			node = own
		}
		to[v.Config.UUID] = node
		count[node]++
	}
	count = t.servedLUNs(to)
	for _, holder := range holders {
		for node, n := range count {
			lead := count[next[holder]] - n
			if node != next[holder] && lead <= 0 && (lead < before[holder]-before[node] || next[holder] != holder) {
				host := users[holder]
				return nil, []api.Obstacle{{Kind: api.ObstacleLastPath, Name: holder,
					Next: "log " + host + " out until all workers are restarted, or give it a path to each node with multipath",
					Why:  "the handovers could move a floating portal away from " + holder + ", where " + host + " has its only path"}}
			}
		}
	}
	return to, nil
}

// nextHolder returns the node to which moves can take all LUNs of holder together, so that the portal follows
// them. It returns holder if there is no such node.
func (t *topology) nextHolder(holder string, moves []*storage.Volume) string {
	common, luns := slices.Sorted(maps.Keys(t.Leases)), t.Storage.AllLUNs()
	for _, v := range t.volumes {
		if v.Config.Primary != holder || len(luns[v.Config.UUID]) == 0 {
			continue
		}
		if !slices.Contains(moves, v) {
			return holder
		}
		nodes, _ := t.destinations(v)
		common = slices.DeleteFunc(common, func(n string) bool { return !slices.Contains(nodes, n) })
	}
	count := t.servedLUNs(nil)
	if len(common) == 0 || count[holder] == 0 {
		return holder
	}
	return slices.MaxFunc(common, func(a, b string) int { return cmp.Compare(count[a], count[b]) })
}

// keepPortalsInDrain is keepPortals for the volumes that can leave the selected nodes. It returns nothing once
// all of their handovers have begun.
func (t *topology) keepPortalsInDrain(selected func(node string) bool) (to map[string]string, found []api.Obstacle) {
	var moves []*storage.Volume
	begun := true
	for _, v := range t.volumes {
		if !selected(v.Config.Primary) {
			continue
		}
		if nodes, _ := t.destinations(v); len(nodes) > 0 {
			moves, begun = append(moves, v), begun && slices.Contains(nodes, v.Config.Preferred)
		}
	}
	if begun {
		return nil, nil
	}
	return t.keepPortals(moves)
}
