package volumes

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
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
	format := formatToServe(v)
	if format == 0 {
		return nil
	}
	p := m.View(ctx)
	return status.RequireWorkers(&p, []string{node}, format, "add a replica of volume "+v.Name)
}

// formatToServe returns the cluster format that a storage worker must support to enforce the
// settings of a volume, or 0 if every worker enforces them.
func formatToServe(v *storage.Volume) uint32 {
	switch {
	case v.Disk.HasReadOnlyHost():
		return storage.FormatWithTenants
	case v.Identity.Name != "":
		return storage.FormatWithRename
	case v.WriteThrough:
		return storage.FormatWithCacheMode
	case v.Limits != storage.Limits{}:
		return storage.FormatWithLimits
	}
	return 0
}
