package volumes

import (
	"context"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// abandoned reports whether a volume is being removed and its primary cannot finish that. A fenced
// node accepts no commands. A shared store could still receive its earlier writes, so there the
// node must also be known to be dead.
func abandoned(v machines.View, x *storage.Volume) bool {
	if x.State != storage.Removing {
		return false
	}
	r, known := v.Members.Get(x.Config.Primary)
	return (!known || r.Status == members.Fenced || r.Status == members.Left) && (!x.OnSharedStore() || deadOwner(v, nil, x))
}

// removeAbandoned finishes the removal of abandoned volumes. A node that returns erases its
// replicas then.
func (m *Deleter) removeAbandoned(ctx context.Context) {
	var due []storage.VolumeRemoved
	m.Cluster().Read(func(v machines.View) {
		for id, x := range v.Storage.Shared().Volumes {
			if abandoned(v, x) {
				due = append(due, storage.VolumeRemoved{UUID: id, Epoch: x.Config.Epoch})
			}
		}
	})
	for _, c := range due {
		if _, err := m.Apply(ctx, c); err != nil && ctx.Err() == nil {
			m.Log.Warn("cannot finish deleting a volume whose primary is fenced", zap.String("volume", c.UUID), zap.Error(err))
		}
	}
}
