package drive

import (
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
)

// TargetsCanFence reports whether the cluster has a volume for which target-level fencing is
// possible.
func TargetsCanFence(v machines.View) bool { return len(reachable(v.Storage.Shared())) > 0 }

// needsPower returns the reason why a target-level fence is not enough for node, or "" if it is
// enough (SAFETY §3.21). Such a fence stops no process. A paused node would resume its services,
// and its storage worker would resume writing to disks that no target of the cluster serves.
func needsPower(v machines.View, node string) string {
	if mutation.Off(mutation.PowerBeforeTargets) {
		return ""
	}
	for _, s := range v.Services.State().List() {
		if s.Owner != nil && s.Owner.Node == node {
			return "it is running service " + s.Name
		}
	}
	for _, x := range reachable(v.Storage.Shared()) {
		if x.Reaches() && x.Config.Primary == node {
			return "it serves volume " + x.Name + " from a shared disk"
		}
	}
	return ""
}
