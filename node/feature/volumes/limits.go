package volumes

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (m *Admin) volumeLimit(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeLimits) (api.Volume, error) {
	c := storage.VolumeLimit{UUID: v.Config.UUID, Limits: storage.Limits(q)}
	if err := c.Validate(); err != nil {
		return api.Volume{}, api.Errorf(api.CodeUsage, "clusteradm volume limit --help", "%v", err)
	}
	if q != (api.VolumeLimits{}) {
		if err := m.refuseOldWorkers(ctx, v, "limit", storage.FormatWithLimits); err != nil {
			return api.Volume{}, err
		}
	}
	if _, err := m.Apply(ctx, c); err != nil {
		return api.Volume{}, err
	}
	return showVolume(m.View(ctx), who, v.Config.UUID)
}
