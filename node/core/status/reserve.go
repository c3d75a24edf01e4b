package status

import (
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// reserveError returns why replicas of a reserved volume lack their disk space, or "".
func reserveError(p *View, v *storage.Volume) string {
	if !v.IsReserved() {
		return ""
	}
	var out []string
	for _, node := range v.Config.Members() {
		if r := p.reportOf(node, v.Config.UUID); r != nil && r.Reserve.Error != "" {
			out = append(out, node+": "+r.Reserve.Error)
		}
	}
	return strings.Join(out, "; ")
}

// addReserve reports a reserved volume whose space is not reserved on every replica.
func (out *problems) addReserve(v *api.Volume) {
	if v.ReserveError != "" {
		out.add(api.ProblemVolumeNotReserved, v.Name, api.Problem{Severity: api.HealthDegraded,
			What:  "volume " + v.Name + " is missing its reserved space",
			Cause: v.ReserveError,
			Action: "free up disk space, which the replica then takes automatically, or make the volume thin-provisioned " +
				"with " + advice.Run("volume reserve %s --off", v.Name),
			Command: "clusteradm node capacity"})
	}
}
