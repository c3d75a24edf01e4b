package status

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// Replacements describes the unfinished replacements of lost nodes.
type Replacements struct {
	// Rebuilding is set while the replicas that were lost with removed nodes are rebuilt without a delay.
	Rebuilding bool
	// Awaited lists the removed nodes whose place no machine has taken yet.
	Awaited []string
	// Labels has the labels of the awaited nodes, by name.
	Labels map[string]api.Labels
}

// missesReplica reports whether a volume has fewer replicas than before nodes were lost, and a node
// is available or expected for another replica.
func missesReplica(p *View, v *storage.Volume) bool {
	return v != nil && v.Short > 0 &&
		(p.hasSpareNode(v) || p.Replacements.Rebuilding && len(v.Config.Members()) < MaxReplicas)
}

// missingReplicaAdvice returns the advice that restores a volume's former number of replicas, or ""
// if a missing replica is not its problem.
func missingReplicaAdvice(p *View, v *api.Volume) (action, command string) {
	if !missesReplica(p, p.Storage.Volumes[v.UUID]) {
		return "", ""
	}
	for _, r := range v.Members {
		if r.State != "primary" && r.State != "in-sync" || p.Leases[r.Node].Left <= 0 {
			return "", "" // the existing replicas must recover first
		}
	}
	switch r := p.Replacements; {
	case len(r.Awaited) > 0 && !p.hasSpareNode(p.Storage.Volumes[v.UUID]):
		return "join the machine that replaces " + r.Awaited[0] + ", and the replica is rebuilt automatically; " +
			"if there will be no such machine, run " + advice.Run("node remove %s", r.Awaited[0]), "clusteradm token create"
	case r.Rebuilding:
		return "wait for the replica to be rebuilt", "clusteradm cluster self-heal"
	case p.SelfHealing:
		return "add a replica to the volume, or wait until self-healing adds one", advice.Run("volume replica add %s", v.Name)
	}
	return "add a replica to the volume", advice.Run("volume replica add %s", v.Name)
}

// IsAbsent reports whether a running node has a usable data disk without any files of its replica of a volume.
func (p *NodeInput) IsAbsent(id, node string) bool {
	r := p.Leases[node].Report(id)
	return r != nil && r.Absent && p.RunsStorage(node) && !StorageUnmounted(p.Leases[node])
}

// absentReplicaAdvice returns the advice for a replica for which IsAbsent is true. replace is the command that
// rebuilds only this replica.
func (p *View) absentReplicaAdvice(node, replace string) (action, command string) {
	action = "the data disk of " + node + " has no files of this replica; if that is the wrong disk, mount the right one; otherwise "
	if p.SelfHealing {
		return action + "wait until self-healing rebuilds the replica (clusteradm cluster self-heal shows when), or rebuild it now", replace
	}
	return action + "rebuild the replica, or run clusteradm cluster self-heal on to rebuild all replicas of that disk", replace
}
