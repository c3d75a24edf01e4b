package status

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// sharedAdvice returns the advice for a volume on shared disks, which another node can serve once
// the old primary can no longer write to it. It returns "" for other volumes.
func sharedAdvice(p View, v *api.Volume) (action, command string) {
	rec := p.Storage.Volumes[v.UUID]
	if rec == nil || !rec.Reaches() {
		return "", ""
	}
	if p.Leases[v.Primary].Left > 0 {
		if r := p.reportOf(v.Primary, v.UUID); r != nil && r.Lost {
			return "wait for another node with access to the disks to take over; if none does, a handover reports the reason",
				advice.Run("volume handover %s", v.Name)
		}
		return "hand the volume over to another node", advice.Run("volume handover %s", v.Name)
	}
	if w := p.Storage.Workers[v.Primary]; w != nil && w.Incarnation == "" {
		return "wait for another node with access to the disks to take over; if none does, bring " + v.Primary +
			" back online", advice.Run("volume status %s", v.Name)
	}
	return "wait until " + v.Primary + " has been power-fenced, or reset it manually and then confirm the reset",
		advice.Run("fence_manual %s", v.Primary)
}
