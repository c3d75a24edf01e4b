package status

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// missesReplica reports whether a volume has fewer replicas than before nodes were lost, and a node
// is available for another replica.
func missesReplica(p *View, v *storage.Volume) bool {
	return v != nil && v.Short > 0 && p.hasSpareNode(v)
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
	return "add a replica to the volume", "clusteradm volume replica add " + v.Name
}
