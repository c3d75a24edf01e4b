package volumes

import (
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// StartHandover requests that the first of the nodes that can serve the volume becomes its primary,
// and returns that node. It does not wait for the handover. nodes must not be empty.
func (m *Admin) StartHandover(ctx context.Context, v *storage.Volume, nodes []string) (to string, err error) {
	to = nodes[0]
	if v.Reaches() {
		if err := m.awaitLockspace(ctx, v, time.Second); err != nil {
			return "", err
		}
		for _, n := range nodes {
			if to, err = m.successor(ctx, v, n); err == nil {
				break
			}
		}
		if err != nil {
			return "", err
		}
	}
	_, err = m.Apply(ctx, storage.VolumePrefer{UUID: v.Config.UUID, Node: to})
	return to, err
}

// lastResort returns the drained storage nodes that are running, marked as online. Such a node
// takes over a volume only if the volume would otherwise be down.
func (m *Admin) lastResort() []placement.StorageNode {
	spots, _ := m.Lead.StorageNodes()
	drained, leases := drain.Nodes(m.Host), m.Table.Leases()
	spots = slices.DeleteFunc(spots, func(s placement.StorageNode) bool {
		l := leases[s.Node]
		return drained[s.Node].IsZero() || l.Left <= 0 || l.Workers[string(ipc.Storage)].State != "serving"
	})
	for i := range spots {
		spots[i].Online = true
	}
	return spots
}
