package volumes

import (
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (m *Admin) volumeLabels(r *http.Request, v *storage.Volume, q api.VolumeLabels) (any, error) {
	c := storage.VolumeLabels{UUID: v.Config.UUID, Set: q.Set, Remove: q.Remove}
	if err := c.Validate(); err != nil {
		return nil, api.Errorf(api.CodeUsage, "clusteradm volume label --help", "%v", err)
	}
	if _, err := m.Apply(r.Context(), c); err != nil {
		return nil, err
	}
	return showVolume(m.View(r.Context()), principalOf(r), v.Config.UUID)
}
