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

// versionProblems reports a member that was downgraded to a binary that does not support the active
// cluster format. Such a node stops at the first log entry that it does not know.
func versionProblems(n *api.Node, format uint32) (out problems) {
	if n.Format < format {
		out.add(api.ProblemNodeVersionTooOld, n.Name, api.Problem{Severity: api.HealthDegraded,
			What:    "the clusterd version on node " + n.Name + " is too old for this cluster",
			Cause:   fmt.Sprintf("that version supports cluster formats up to %d, but the active format is %d", n.Format, format),
			Action:  "install the newer version on " + n.Name + " again and restart clusterd",
			Command: "clusteradm upgrade status"})
	}
	return out
}
