package volumes

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// guardSnapshots refuses to erase the replica on node while it has the last copy of a snapshot,
// unless an administrator accepts that.
func (m *Admin) guardSnapshots(who api.Principal, v *storage.Volume, node string, discard bool) error {
	if discard {
		return who.Require(api.RoleAdmin, "discard snapshots")
	}
	return placement.RefuseLastSnapshotCopy(v, m.Storage().Pins(), node)
}

// refuseTenantSnapshots refuses a tenant's deletion of a volume that has manual snapshots. Programs
// such as a CSI driver treat snapshots as independent objects, but they would vanish with the volume.
func refuseTenantSnapshots(who api.Principal, v *storage.Volume) error {
	manual := status.SnapshotsWhere(v, func(s *storage.Snapshot) bool {
		return s.Listed() && s.State != storage.SnapshotLost && s.Purpose == storage.ForUser && s.By == ""
	})
	if who.Tenant == "" || len(manual) == 0 || v.State == storage.Removing {
		return nil
	}
	return api.Errorf(api.CodeRefused, advice.Run("snapshot remove %s %s", v.Name, manual[0].Name),
		"remove volume %s: it still has %s", v.Name, status.SnapshotNames(manual)).WithReason(api.ReasonHasSnapshots)
}
