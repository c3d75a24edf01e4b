package volumes

import (
	"context"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// DetachFromLostNode commits one step of the replacement of a node.
func (m *Replicas) DetachFromLostNode(ctx context.Context, d placement.Detachment, node string) error {
	v, reason := d.Volume, "a user has replaced node "+node
	if d.Keep {
		return nil
	}
	if !d.Delete {
		_, err := m.Erase(ctx, erasure.Replica(erasure.Requested, v, node, uuid.NewString(), reason).IfUnchanged())
		return err
	}
	for _, l := range m.Storage().LUNsOf(v.Config.UUID) {
		if _, err := m.Apply(ctx, storage.LunDelete{Target: l.Target, Number: l.Number, Generation: l.Generation}); err != nil {
			return err
		}
	}
	// The volume is retained like any deleted volume, so that no node erases its files at once.
	if _, err := m.Erase(ctx, erasure.Volume(erasure.Requested, v, m.Lead.Retention(), reason)); err != nil {
		return err
	}
	m.Event("volume.given-up", "volume "+v.Name+" was deleted, because its data was lost with node "+node,
		map[string]any{"volume": v.Name, "uuid": v.Config.UUID, "node": node})
	m.deleter.removeAbandoned(ctx)
	m.catalog.AwaitVolume(ctx, v.Config.UUID, func(*storage.Volume) bool { return false })
	if ctx.Err() != nil {
		return api.Errorf(api.CodeTimeout, advice.Run("node replace %s", node), "volume %s is still being deleted", v.Name)
	}
	return nil
}
