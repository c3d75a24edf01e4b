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

// versionProblems reports a member that last ran a version which does not support the required cluster
// format. The node was downgraded, or was stopped during a migration.
func versionProblems(n *api.Node, format uint32) (out problems) {
	if n.Format < format {
		out.add(api.ProblemNodeVersionTooOld, n.Name, api.Problem{Severity: api.HealthDegraded,
			What: "node " + n.Name + " last reported a version of clusterd that is too old for this cluster",
			Cause: fmt.Sprintf("that version supports cluster formats up to %d, but the cluster requires format %d",
				n.Format, format),
			Action:  "install the newer version on " + n.Name + " and start clusterd; if that is done, run clusteradm status there",
			Command: "clusteradm upgrade status"})
	}
	return out
}
