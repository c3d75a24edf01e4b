package status

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// stuckTaskProblems reports the leader tasks that make no progress.
func stuckTaskProblems(p View) (out problems) {
	leader := p.Raft.Leader
	for _, h := range p.Hangs {
		out.add(api.ProblemNodeLeaderTaskStuck, leader, api.Problem{Severity: api.HealthDegraded,
			What:   fmt.Sprintf("task %q on leader %s has made no progress for %v", h.Name, leader, h.For.Round(time.Second)),
			Cause:  "the leader's disk, another node or the arbiter is not responding in time",
			Action: "check the clusterd log on " + leader + "; the leader's other tasks are not affected"})
	}
	return out
}
