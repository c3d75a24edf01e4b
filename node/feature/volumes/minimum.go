package volumes

import (
	"cmp"
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (m *Editor) volumeMinInSync(ctx context.Context, who api.Principal, v *storage.Volume,
	q api.VolumeMinInSync) (api.Volume, error) {
	if err := storage.CheckMinInSync(cmp.Or(q.Replicas, -1)); err != nil {
		return api.Volume{}, api.Errorf(api.CodeUsage, "clusteradm volume min-in-sync --help",
			"invalid number of replicas %d: must be 1 to %d", q.Replicas, maxReplicas)
	}
	return m.setSettings(ctx, who, v, api.VolumeSettings{MinInSync: &q.Replicas}, "clusteradm volume min-in-sync --help")
}

// checkMinInSync returns an error if a new volume could not meet its minimum from the start.
func (c *creation) checkMinInSync() error {
	switch replicas := max(c.Replicas, 1); {
	case c.MinInSync < 0 || c.MinInSync > replicas:
		return api.Errorf(api.CodeUsage, "", "invalid min_in_sync %d: must be between 1 and the number of replicas, %d",
			c.MinInSync, replicas)
	case c.MinReplicas > 0 && c.MinReplicas < c.MinInSync:
		return api.Errorf(api.CodeUsage, "", "invalid min_replicas %d: must not be below min_in_sync, %d",
			c.MinReplicas, c.MinInSync)
	}
	return nil
}
