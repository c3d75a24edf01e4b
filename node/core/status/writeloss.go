package status

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// addWriteLoss explains the error that hosts get after the replicas of a volume have lost their caches (SAFETY §1.53).
// The advice has no command, because it ends only with time.
func (out *problems) addWriteLoss(v *storage.Volume, exported bool) {
	if v.WriteLoss == nil || !exported {
		return
	}
	out.add(api.ProblemVolumeUnflushedWritesLost, v.Name, api.Problem{Severity: api.HealthOK,
		What:   "volume " + v.Name + " may have lost writes that no host had flushed",
		Cause:  "its in-sync replicas lost power or failed a flush, so a host that kept running gets an I/O error for its next flush",
		Action: "unmount and mount the filesystem on each host that kept running"})
}
