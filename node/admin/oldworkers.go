package admin

import (
	"context"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/status"
)

// The cluster formats that a storage worker must know to do an operation correctly.
const (
	formatWithSafeVerify = 2 // earlier workers overwrite good replicas with the primary's damaged blocks
	formatWithSegments   = 3 // earlier workers move all checksums when a volume grows, which can fail halfway
)

// refuseOldWorkers refuses an operation while a node with a replica of the volume runs a storage
// worker that does not know the given cluster format.
func (m *Admin) refuseOldWorkers(ctx context.Context, v *storage.Volume, operation string, format uint32) error {
	p := m.Picture(ctx)
	nodes := v.Config.Members()
	if v.Reaches() { // any node may take it over
		nodes = slices.Sorted(maps.Keys(p.Members.Members))
	}
	if node := status.TooOldWorker(&p, nodes, format); node != "" {
		return errOldWorker(operation+" volume "+v.Name, node)
	}
	return nil
}

// refuseOldReplica refuses a new replica on a node whose storage worker would ignore a setting of the volume.
func (m *Admin) refuseOldReplica(ctx context.Context, v *storage.Volume, node string) error {
	var format uint32
	switch {
	case v.WriteThrough:
		format = storage.FormatWithCacheMode
	case v.Limits != storage.Limits{}:
		format = storage.FormatWithLimits
	}
	if p := m.Picture(ctx); status.TooOldWorker(&p, []string{node}, format) != "" {
		return errOldWorker("add a replica of volume "+v.Name, node)
	}
	return nil
}

func errOldWorker(operation, node string) error {
	return api.Errorf(api.CodeRefused, "upgrade "+node+", and run there: systemctl stop clusterd && systemctl start clusterd",
		"cannot %s: the storage worker of %s still runs an old version, which would not do that correctly", operation, node)
}
