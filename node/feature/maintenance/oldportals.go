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

// portalUser returns an initiator whose only path may be a floating portal without a record on node, or "".
func (t *topology) portalUser(node string) string {
	var portals []string
	count := t.servedLUNs(nil)
	for _, r := range t.Members.Members {
		if count[r.Name] > count[node] {
			return ""
		}
		for ip, mode := range r.Takeover {
			if mode == members.TakeoverServe && t.Storage.Addresses[ip] == nil {
				portals = append(portals, ip)
			}
		}
	}
	for _, s := range t.Leases[node].Sessions {
		ip, _, _ := net.SplitHostPort(s.Local) // an old worker does not report the portal
		if (ip == "" && len(portals) > 0 || slices.Contains(portals, ip)) && s.Target != "" && !t.hasOtherPath(&s, node) {
			return s.Initiator
		}
	}
	return ""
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
	holders := slices.DeleteFunc(slices.Sorted(maps.Keys(t.Leases)), func(n string) bool { return t.portalUser(n) == "" })
	if len(holders) == 0 {
		return nil, nil
	}
	to = map[string]string{}
	before := t.servedLUNs(nil)
	count := maps.Clone(before)
	for _, v := range moves {
		nodes, _ := t.destinations(v)
		node := holders[0]
		if !slices.Contains(nodes, node) {
			node = slices.MinFunc(nodes, func(a, b string) int { return cmp.Compare(count[a], count[b]) })
		}
		to[v.Config.UUID] = node
		count[node]++
	}
	count = t.servedLUNs(to)
	for _, holder := range holders {
		for node, n := range count {
			if node != holder && n >= count[holder] && n-count[holder] > before[node]-before[holder] {
				host := t.portalUser(holder)
				return nil, []api.Obstacle{{Kind: api.ObstacleLastPath, Name: holder,
					Next: "log " + host + " out until all workers are restarted, or give it a path to each node with multipath",
					Why:  "the handovers could move a floating portal away from " + holder + ", where " + host + " has its only path"}}
			}
		}
	}
	return to, nil
}
