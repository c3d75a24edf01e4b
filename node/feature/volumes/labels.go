package volumes

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
)

func (m *Editor) volumeLabels(ctx context.Context, who api.Principal, v *storage.Volume,
	q api.VolumeLabels) (api.Volume, error) {
	c := storage.VolumeLabels{UUID: v.Config.UUID, Set: q.Set, Remove: q.Remove}
	if err := c.Validate(); err != nil {
		return api.Volume{}, api.Errorf(api.CodeUsage, "clusteradm volume label --help", "%v", err)
	}
	if _, set := q.Set[api.LabelScratch]; set && scratch.WasCreated(v) {
		return api.Volume{}, api.Errorf(api.CodeRefused, "choose another key",
			"label volume %s: only the cluster sets %s, because it erases scratch volumes by that label", v.Name, api.LabelScratch)
	}
	if _, err := m.Apply(ctx, c); err != nil {
		return api.Volume{}, err
	}
	return showVolume(m.View(ctx), who, v.Config.UUID)
}
