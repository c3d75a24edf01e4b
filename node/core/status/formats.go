package status

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// Format returns the cluster format as status shows it.
func Format(p View) api.Format {
	f := api.Format{InForce: p.Format, Possible: machines.Format, Known: machines.Format}
	for _, r := range p.Members.Members {
		f.Possible = min(f.Possible, r.Format)
	}
	f.Possible = max(f.Possible, f.InForce)
	return f
}

// tooOldFor describes the problem of a member that was downgraded to a binary that does not support
// the active cluster format. Such a node stops at the first log entry that it does not know.
func tooOldFor(n api.Node, format uint32) (sev api.Health, what, cause, action, cmd string) {
	return api.HealthDegraded, "the program of node " + n.Name + " is too old for this cluster",
		fmt.Sprintf("it knows cluster formats up to %d, %d is in force", n.Format, format),
		"install the newer clusterd there again and restart it", "clusteradm upgrade status"
}
