package volumes

import (
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (m *Admin) volumeLimit(r *http.Request, v *storage.Volume, q api.VolumeLimits) (any, error) {
	c := storage.VolumeLimit{UUID: v.Config.UUID, Limits: storage.Limits(q)}
	if err := c.Validate(); err != nil {
		return nil, api.Errorf(api.CodeUsage, "clusteradm volume limit --help", "%v", err)
	}
	if q != (api.VolumeLimits{}) {
		if err := m.refuseOldWorkers(r.Context(), v, "limit", storage.FormatWithLimits); err != nil {
			return nil, err
		}
	}
	if _, err := m.Apply(r.Context(), c); err != nil {
		return nil, err
	}
	return showVolume(m.View(r.Context()), principalOf(r), v.Config.UUID)
}
