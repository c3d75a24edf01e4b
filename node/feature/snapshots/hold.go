package snapshots

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// setHold places or releases the hold on a snapshot.
func (m manager) setHold(ctx context.Context, who api.Principal, req api.OfSnapshot[api.None], held bool) (api.Done, error) {
	p := m.View(ctx)
	v, s, err := Find(p.Storage, who, req.Volume, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	kind, text := "snapshot.released", "is no longer held"
	if held {
		kind, text = "snapshot.held", "is held"
	}
	res, err := m.Apply(ctx, storage.SnapshotHold{UUID: v.Config.UUID, ID: s.ID, Held: held})
	if err != nil {
		return api.Done{}, err
	}
	if s.Held != held {
		m.event(kind, v, s, text)
	}
	m.Settle(ctx, res.Index)
	return api.Done{APIVersion: api.Version, Index: res.Index, Message: "snapshot " + fullName(v, s) + " " + text}, nil
}
