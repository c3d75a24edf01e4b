package placement

import (
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// lastPathOf returns the users of a volume that have a session with node, but not with any other node
// that has an in-sync replica.
func (p *Paths) lastPathOf(v *storage.Volume, node string) []string {
	others := othersInSync(v, node)
	return p.hostsWhere(v, func(h *host) bool {
		return h.uses && !h.forced && !h.address && h.dependsOn(node) && !slices.ContainsFunc(others, h.reaches)
	})
}

func othersInSync(v *storage.Volume, node string) []string {
	return slices.DeleteFunc(slices.Clone(v.Config.ISR), func(n string) bool { return n == node })
}

// RefuseLastPath returns an error if removing the replica on node would leave a host without a path. It
// returns nil for the last in-sync replica, because the state machine refuses that removal with a more
// relevant error. So it does for the primary, unless the volume is a disk.
func (p *Paths) RefuseLastPath(v *storage.Volume, node string) error {
	hosts := p.lastPathOf(v, node)
	if len(hosts) == 0 || len(othersInSync(v, node)) == 0 {
		return nil
	}
	next := advice.Run("disk attach %s", v.Name) + ", on " + hosts[0]
	if v.Disk.Host(hosts[0]) == nil {
		if node == v.Config.Primary {
			return nil
		}
		next = "log " + hosts[0] + " in to the portal of " + v.Config.Primary
	}
	return api.Errorf(api.CodeRefused, next,
		"remove the replica of volume %s on %s: this would remove the last path to the volume from %s",
		v.Name, node, strings.Join(hosts, ", "))
}

// missingLogin describes an initiator that uses v through the node from, has no session with the node
// to, and would not log in there automatically. It returns "" if there is no such initiator.
func (p *Paths) missingLogin(v *storage.Volume, from, to string) string {
	for _, h := range p.hostsOf(v) {
		if !h.attached && !h.address && h.dependsOn(from) && !h.reaches(to) {
			return "initiator " + h.name + " must log in to " + h.target + " on " + to + " first"
		}
	}
	return ""
}

// successor returns the node that takes over from a primary whose replica has been replaced, or nil. It
// is never a node that a volume of the group is also leaving, because the group would go back and forth.
func (p *Paths) successor(v *storage.Volume, nodes []StorageNode) *Candidate {
	return p.destination(v, nodes, func(c *Candidate) bool {
		return len(c.Unreadable) == 0 &&
			!slices.ContainsFunc(p.Together(v), func(x *storage.Volume) bool { return x.Replacing[c.Node] != "" })
	})
}

// BlockingHosts returns the hosts that hold up the replacement of the replica on old. It returns nil
// until the new replica is in sync.
func (p *Paths) BlockingHosts(v *storage.Volume, nodes []StorageNode, old string) []string {
	by := v.Replacing[old]
	if !v.Config.InSync(by) {
		return nil
	}
	if old == v.Config.Primary && p.successor(v, nodes) == nil {
		return p.Consider(v, by).Stranded
	}
	return p.lastPathOf(v, old)
}

// replacementWaits returns which host or group still needs the replaced replica of v on old, or "".
func (p *Paths) replacementWaits(v *storage.Volume, nodes []StorageNode, old string) string {
	if hosts := p.BlockingHosts(v, nodes, old); len(hosts) > 0 {
		if old == v.Config.Primary && p.Consider(v, v.Replacing[old]).NoLink {
			return v.Replacing[old] + " has no working link for the floating address"
		}
		return strings.Join(hosts, ", ") + " must log in to " + v.Replacing[old] + " first"
	}
	if x := p.awaitedByGroup(v, old); x != nil {
		return "volume " + x.Name + " is behind the same floating address, and needs a replica on " + v.Replacing[old] + " first"
	}
	return ""
}
