package status

import (
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
)

// hangProblems reports the leader tasks that make no progress.
func hangProblems(p View) (out []api.Problem) {
	for _, h := range p.Hangs {
		out = append(out, api.Problem{Severity: api.HealthDegraded,
			What:   fmt.Sprintf("leader %s has tried for %v to %s", p.Raft.Leader, h.For.Round(time.Second), h.Name),
			Cause:  "its disk, another node or the arbiter does not respond in time",
			Action: "read the log of clusterd on " + p.Raft.Leader + "; its other duties are not affected"})
	}
	return out
}
