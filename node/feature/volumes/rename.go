package volumes

import (
	"context"
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (m *Editor) volumeRename(ctx context.Context, who api.Principal, v *storage.Volume,
	q api.VolumeRename) (api.Volume, error) {
	c := storage.VolumeRename{UUID: v.Config.UUID, From: v.Name, To: q.To}
	p := m.View(ctx)
	if c.To == c.From {
		return showVolume(p, who, c.UUID)
	}
	if err := m.catalog.applyNamed(ctx, c, func(s *storage.Machine) error {
		return checkNameOf(s, who, c.UUID, c.To, v.Owner, advice.Run("volume rename %s NAME", v.Name))
	}); err != nil {
		return api.Volume{}, err
	}
	m.Event("volume.renamed", fmt.Sprintf("volume %s was renamed to %s", c.From, c.To),
		map[string]any{"volume": c.To, "from": c.From, "uuid": c.UUID})

	p = m.View(ctx)
	renamed, err := showVolume(p, who, c.UUID)
	if v.Owner != "" {
		renamed.Warning = "the applications of tenant " + v.Owner + " may still refer to the volume by its old name"
	}
	for _, deleted := range p.Storage.Deleted {
		if deleted.Name == c.To {
			renamed.Warning = advice.JoinWarnings(renamed.Warning,
				"a deleted volume is also named "+c.To+", and can now be undeleted only with --as NAME")
			break
		}
	}
	return renamed, err
}
