package volumes

import (
	"context"
	"errors"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// hiddenFeature returns the leader task that finishes the deletion of hidden volumes (SAFETY §9.26).
func (m *Deleter) hiddenFeature() feature.Feature {
	return feature.Feature{
		Erasures:    func(status.View) []erasure.Order { return m.unneededHidden() },
		LeaderTasks: []leader.Task{m.InfrequentTask("delete hidden volumes without snapshots", m.deleteHidden)},
	}
}

// deletionOrder returns the order for a principal's deletion of v. A tenant's volume is only hidden while
// it has manual snapshots, which clients such as a CSI driver treat as independent objects.
func deletionOrder(who api.Principal, v *storage.Volume, keep *storage.Keep) erasure.Order {
	if who.Tenant != "" {
		return erasure.TenantVolume(v, *keep)
	}
	return erasure.Volume(erasure.Requested, v, keep, erasure.ByUser)
}

// unneededHidden returns the orders for the hidden volumes that no snapshot or user needs any longer.
func (m *Deleter) unneededHidden() (out []erasure.Order) {
	var due []*storage.Volume
	m.Cluster().Read(func(view machines.View) {
		for id, v := range view.Storage.Shared().Volumes {
			if v.IsHidden() && v.State == storage.Ready && !v.HasKeepingSnapshot() && v.HeldSnapshot() == nil &&
				view.Storage.Uses(id).Permit(storage.OpDelete, v.Name) == nil {
				due = append(due, v)
			}
		}
	})
	for _, v := range due {
		out = append(out, erasure.HiddenVolume(v, *m.keepFor(api.Principal{Tenant: v.Owner})))
	}
	return out
}

func (m *Deleter) deleteHidden(ctx context.Context) {
	for _, o := range m.unneededHidden() {
		if _, err := m.Erase(ctx, o); err != nil && ctx.Err() == nil && !errors.Is(err, fsm.ErrConflict) && !erasure.IsWithheld(err) {
			m.Log.Warn("cannot finish the deletion of a hidden volume", zap.Error(err))
		}
	}
}

// findUndeletable is like findDeleted, but also finds a hidden volume by its UUID, its name or the name
// under which it was deleted.
func (m *Deleter) findUndeletable(name string) (storage.Volume, error) {
	var hidden []*storage.Volume
	for id, v := range m.Storage().Volumes {
		if v.IsHidden() && (name == id || name == v.Name || name == v.DeletedName) {
			hidden = append(hidden, v)
		}
	}
	deleted, err := m.findDeleted(name, "clusteradm volume undelete")
	switch {
	case len(hidden) == 0:
		return deleted, err
	case len(hidden) == 1 && err != nil && api.AsError(err).Code == api.CodeNotFound:
		return hidden[0].Clone(), nil
	}
	var ids []string
	for _, v := range hidden {
		ids = append(ids, v.Config.UUID)
	}
	slices.Sort(ids)
	return storage.Volume{}, api.Errorf(api.CodeConflict, "clusteradm volume list --deleted",
		"several deleted or hidden volumes were named %s: specify one by its UUID; the hidden ones are %s", name, strings.Join(ids, ", "))
}
