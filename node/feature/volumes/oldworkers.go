package volumes

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// The cluster formats that a storage worker must support to perform an operation correctly.
const (
	formatWithSafeVerify = 2 // earlier workers overwrite good replicas with the primary's damaged blocks
	formatWithSegments   = 3 // earlier workers move all checksums when a volume grows, which can fail halfway
)

// refuseOldWorkers refuses an operation while a node with a replica of the volume runs a storage
// worker that does not support the given cluster format.
func (m *Admin) refuseOldWorkers(ctx context.Context, v *storage.Volume, operation string, format uint32) error {
	p := m.View(ctx)
	nodes := v.Config.Members()
	if v.Reaches() { // any node may take over the volume
		nodes = slices.Sorted(maps.Keys(p.Members.Members))
	}
	if node := status.TooOldWorker(&p, nodes, format); node != "" {
		return status.OldWorkerError(operation+" volume "+v.Name, node)
	}
	return nil
}

// refuseOldReplica refuses a new replica on a node whose storage worker would ignore a setting of
// the volume.
func (m *Admin) refuseOldReplica(ctx context.Context, v *storage.Volume, node string) error {
	format := status.FormatToServe(v)
	if format == 0 {
		return nil
	}
	p := m.View(ctx)
	return status.RequireWorkers(&p, []string{node}, format, "add a replica of volume "+v.Name)
}

// withoutOldWorkers returns the nodes whose storage workers can enforce the settings of a volume,
// and the nodes that already have a replica of it.
func (m *Admin) withoutOldWorkers(ctx context.Context, v *storage.Volume, nodes []placement.StorageNode) []placement.StorageNode {
	format := status.FormatToServe(v)
	if format == 0 {
		return nodes
	}
	p := m.View(ctx)
	current := slices.DeleteFunc(slices.Clone(nodes), func(s placement.StorageNode) bool {
		return !slices.Contains(v.Config.Members(), s.Node) && status.TooOldWorker(&p, []string{s.Node}, format) != ""
	})
	if _, err := placement.ChooseAnother(current, v, ""); err != nil {
		return nodes // refuseOldReplica then names the old worker as the cause
	}
	return current
}
