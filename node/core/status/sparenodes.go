package status

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// MaxReplicas is the highest number of replicas of a volume. More replicas would make every write
// more expensive without protecting against any new kind of failure. A volume has one replica more
// while a replica is being replaced.
const MaxReplicas = 3

// RunsStorage reports whether a node is a member with a lease and a running storage worker.
func (p *NodeInput) RunsStorage(node string) bool {
	r, l := p.Members.Members[node], p.Leases[node]
	return r != nil && r.Active() && r.Roles.Storage && l.Left > 0 && l.Workers[string(ipc.Storage)].State != "down"
}

// CanTake reports whether a new replica of a volume can be placed on a node now. It does not check
// the free space.
func (p *RelocationInput) CanTake(v *storage.Volume, node string) bool {
	if v.Store != "" || v.Config.InSync(node) || v.Config.Other(node) != nil || v.Dropped[node] != 0 ||
		!p.RunsStorage(node) || !p.Drained[node].IsZero() || StorageUnmounted(p.Leases[node]) {
		return false
	}
	largest := p.Leases[node].Room.Largest
	return largest == 0 || largest >= v.Config.Size
}

// hasSpareNode reports whether any node can take a new replica of a volume.
func (p *View) hasSpareNode(v *storage.Volume) bool {
	return slices.ContainsFunc(p.Members.Storage(), func(node string) bool { return p.CanTake(v, node) })
}

// replacementAdvice returns the next step in replacing the replica on a lost node, or "" if no node
// can take the replica.
func (p *View) replacementAdvice(v *storage.Volume, node string) (action, command string) {
	const replace = "clusteradm volume replica replace "
	for _, n := range v.Config.Members() {
		switch by := v.Replacing[n]; {
		case by == node && !v.Config.InSync(node) && p.hasSpareNode(v):
			return "move the unfinished replica of " + v.Name + " to another node", replace + v.Name + " " + node
		case by == node:
			return "", ""
		case by != "" && p.RunsStorage(by):
			return "wait until the new replica of " + v.Name + " on " + by + " is in sync",
				advice.Run("volume status %s", v.Name)
		case by != "" && !v.Config.InSync(by) && p.hasSpareNode(v):
			return "move the unfinished replica of " + v.Name + " to another node", replace + v.Name + " " + by
		}
	}
	if len(v.Config.Members()) > MaxReplicas || !p.hasSpareNode(v) {
		return "", ""
	}
	return "rebuild its replica of " + v.Name + " on another node", replace + v.Name + " " + node
}

// missingNodeAdvice returns the advice for a served volume with a replica on a node that is down.
func (p *View) missingNodeAdvice(id, node string) (action, command string) {
	const bringBack = "bring the missing nodes back online; their replicas resync automatically"
	if p.Storage == nil || p.Members == nil {
		return bringBack, ""
	}
	v, r := p.Storage.Volumes[id], p.Members.Members[node]
	if v == nil || r == nil || r.Active() || !p.Drained[node].IsZero() {
		return bringBack, ""
	}
	switch action, command = p.replacementAdvice(v, node); {
	case action == "":
		return bringBack, ""
	case len(v.Replacing) > 0:
		return action, command
	}
	return bringBack + "; if self-healing is on, it rebuilds the replica after a delay (clusteradm cluster self-heal " +
		"shows when); if it is off and " + node + " will not return soon, rebuild the replica on another node", command
}
