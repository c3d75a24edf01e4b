package volumes

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (m *Editor) volumeLimit(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeLimits) (api.Volume, error) {
	return m.setSettings(ctx, who, v, api.VolumeSettings{Limits: &q}, "clusteradm volume limit --help")
}
