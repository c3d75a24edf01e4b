package volumes

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (m *Editor) volumeLabels(ctx context.Context, who api.Principal, v *storage.Volume,
	q api.VolumeLabels) (api.Volume, error) {
	c := storage.VolumeLabels{UUID: v.Config.UUID, Set: q.Set, Remove: q.Remove}
	if err := c.Validate(); err != nil {
		return api.Volume{}, api.Errorf(api.CodeUsage, "clusteradm volume label --help", "%v", err)
	}
	if _, err := m.Apply(ctx, c); err != nil {
		return api.Volume{}, err
	}
	return showVolume(m.View(ctx), who, v.Config.UUID)
}
