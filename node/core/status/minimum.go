package status

import (
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// writesWait reports whether a volume is served, but has too few in-sync replicas to accept writes.
func writesWait(p *NodeInput, v *storage.Volume) bool {
	if !v.Config.BelowMinimum() {
		return false
	}
	r := p.reportOf(v.Config.Primary, v.Config.UUID)
	return r != nil && r.State == "serving"
}

// WritesWaitCause describes a volume that has fewer in-sync replicas than its minimum.
func WritesWaitCause(v *storage.Volume) string {
	return fmt.Sprintf("writes wait, because the volume requires %d in-sync replicas and has %d",
		v.Config.MinInSync, len(v.Config.ISR))
}

// addWritesWait reports a volume that is below its minimum. The problem about its redundancy has the
// advice for each missing replica.
func (out *problems) addWritesWait(p *View, v *storage.Volume, is string) {
	if !writesWait(&p.NodeInput, v) {
		return
	}
	action := "bring the other replicas back in sync"
	switch r := p.Replacements; {
	case len(v.Config.Members()) >= v.Config.MinInSync:
	case v.Short > 0 && r.Rebuilding && p.hasSpareNode(v):
		action = "wait for the replica to be rebuilt"
	case v.Short > 0 && len(r.Awaited) > 0:
		action = "join the machine that replaces " + r.Awaited[0]
	default:
		action = "add a replica with " + advice.Run("volume replica add %s", v.Name)
	}
	out.add(api.ProblemVolumeBelowMinimum, v.Name, api.Problem{Severity: api.HealthFaulted,
		What: is + "not accepting writes", Cause: WritesWaitCause(v),
		Action:  action + ", and writes continue automatically; to accept writes with less redundancy now, lower the minimum",
		Command: storage.LowerMinimumCommand(v.Name, len(v.Config.ISR))})
}
