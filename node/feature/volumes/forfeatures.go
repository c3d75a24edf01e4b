package volumes

import (
	"context"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// The methods in this file let the handlers of other features create volumes on behalf of the
// principal who. They work only on the leader, and make the same checks as the routes for volumes.

// CreateVolume creates a volume, and returns the warning for its creator when the volume is ready.
func (m *Creator) CreateVolume(ctx context.Context, who api.Principal, q api.VolumeCreate) (warning string, err error) {
	return m.createForFeature(ctx, who, &creation{VolumeCreate: q, noMinReplicas: true})
}

// CreateReservableVolume is like CreateVolume, but prefers nodes on which ReserveByDefault can
// reserve the volume's space afterwards.
func (m *Creator) CreateReservableVolume(ctx context.Context, who api.Principal, q api.VolumeCreate) (warning string, err error) {
	return m.createForFeature(ctx, who, &creation{VolumeCreate: q, noMinReplicas: true, reserveLater: true})
}

// CreateScratchVolume creates a volume with the given UUID together with a LUN, and returns when the volume
// is ready. checkNodes may refuse the chosen nodes.
func (m *Creator) CreateScratchVolume(ctx context.Context, who api.Principal, id string, l storage.LUN, q api.VolumeCreate,
	checkNodes func(nodes []string) error) (*storage.Volume, error) {
	parsed, err := uuid.Parse(id)
	if err != nil {
		return nil, err
	}
	c := &creation{VolumeCreate: q, noMinReplicas: true, target: l.Target, id: parsed, checkNodes: checkNodes}
	return m.create(ctx, who, c, func(nv storage.NewVolume) fsm.Command {
		return storage.LunCreateVolume{Request: c.RequestID, Volume: nv, Target: l.Target, Number: l.Number}
	})
}

func (m *Creator) createForFeature(ctx context.Context, who api.Principal, c *creation) (warning string, err error) {
	v, err := m.create(ctx, who, c, func(nv storage.NewVolume) fsm.Command {
		return storage.VolumeCreate{Request: c.RequestID, Volume: nv}
	})
	if err != nil {
		return "", err
	}
	p := m.View(ctx)
	shown, err := showVolume(p, c.who, v.Config.UUID)
	return m.creationWarning(p, &shown), err
}

// RecordAdoption commits the adoption of a volume, unless its name is taken or not allowed.
func (m *Creator) RecordAdoption(ctx context.Context, who api.Principal, c storage.VolumeAdopt) error {
	v := &c.Volume
	if err := m.prepareEncryption(ctx, v); err != nil {
		return err
	}
	return m.catalog.applyNamed(ctx, c, func(s *storage.Machine) error {
		return checkName(s, who, v.Name, v.Owner, recovery.Command(v.Name, v.Config.UUID)+" --as NAME")
	})
}
