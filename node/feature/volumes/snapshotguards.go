package volumes

import (
	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// guardSnapshots refuses to erase the replica on node while it has the last copy of a snapshot,
// unless an administrator accepts that.
func (m *Replicas) guardSnapshots(who api.Principal, v *storage.Volume, node string, discard bool) error {
	if discard {
		return who.Require(api.RoleAdmin, "discard snapshots")
	}
	return placement.RefuseLastSnapshotCopy(v, m.Storage().Pins(), node)
}
