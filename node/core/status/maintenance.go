package status

import (
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// maintenanceAdvice reminds the operator of the nodes that are drained or in standby.
func maintenanceAdvice(nodes []api.Node) (out problems) {
	for _, n := range nodes {
		if n.Drained {
			out.add(api.ProblemNodeDrained, n.Name, api.Problem{Severity: api.HealthOK,
				What:    "node " + n.Name + " is drained for maintenance",
				Cause:   "an operator drained the node at " + n.DrainedSince.UTC().Format(time.DateTime) + "Z",
				Action:  "undrain the node when the maintenance is finished",
				Command: advice.Run("node undrain %s", n.Name)})
		}
		if n.Standby {
			out.add(api.ProblemNodeStandby, n.Name, api.Problem{Severity: api.HealthOK,
				What:    "node " + n.Name + " is in standby and will not run services",
				Cause:   "an operator put the node in standby",
				Action:  "take the node out of standby when the maintenance is finished",
				Command: advice.Run("node standby --off %s", n.Name)})
		}
	}
	return out
}
