package volumes

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Creator creates volumes, clones and LUNs.
type Creator struct {
	feature.Deps
	catalog *Catalog
	stores  *Stores
}

// waitVolume returns when the replicas of a new volume exist and the volume is served. If atLeast
// is not 0, it stops waiting for a node that has failed, as long as that many replicas remain.
func (m *Creator) waitVolume(ctx context.Context, id string, atLeast int) error {
	for {
		_, _, next := m.Cluster().Changed()
		var v storage.Volume
		var ok bool
		m.Cluster().Read(func(w machines.View) { v, ok = w.Storage.Volume(id) })
		switch {
		case !ok:
			return api.Errorf(api.CodeNotFound, "clusteradm volume list", "the volume was deleted while it was being created")
		case v.State == storage.Ready && m.catalog.Served(v.Config.UUID, v.Config.Primary):
			return nil
		case atLeast > 0 && v.ReadyWith(atLeast):
			if _, err := m.Apply(ctx, storage.VolumeReady{UUID: id, Epoch: v.Config.Epoch, AtLeast: atLeast}); err != nil {
				return err
			}
			continue
		}
		if node, why := m.catalog.storeFailed(&v); why != "" {
			next := advice.Run("node show %s", node)
			if v.IsReserved() {
				next = "check the free space with clusteradm node capacity, or omit --reserve"
			}
			if !m.undoCreation(&v) {
				next = advice.Run("volume delete %s", v.Name)
			}
			return api.Errorf(api.CodeConflict, next, "%s cannot serve volume %s: %s", node, v.Name, why)
		}
		select {
		case <-next:
		case <-time.After(20 * time.Millisecond): // reports arrive with lease renewals, not through the Raft log
		case <-ctx.Done():
			return api.Errorf(api.CodeTimeout, advice.Run("volume show %s", v.Name),
				"volume %s was added to the cluster state, but node %s has not created its backing store yet", v.Name,
				status.AwaitedCreator(&v))
		}
	}
}

// undoCreation removes a volume whose creation failed, along with its LUNs. This is safe because no
// host has written to it. undoCreation reports whether the volume was removed completely.
func (m *Creator) undoCreation(v *storage.Volume) bool {
	ctx, cancel := context.WithTimeout(m.Context, m.Config.Times().TTL)
	defer cancel()
	var luns []storage.LUN
	creating := false
	m.Cluster().Read(func(w machines.View) {
		now, ok := w.Storage.Volume(v.Config.UUID)
		creating = ok && now.State == storage.Creating
		if creating {
			luns = w.Storage.State().LUNsOf(v.Config.UUID)
		}
	})
	if !creating {
		return false
	}

	for _, l := range luns {
		if _, err := m.Apply(ctx, storage.LunDelete{Target: l.Target, Number: l.Number, Generation: l.Generation}); err != nil {
			return false
		}
	}
	if _, err := m.Erase(ctx, erasure.Volume(erasure.Temporary, v, nil, "its creation has failed")); err != nil {
		return false
	}
	for {
		_, _, next := m.Cluster().Changed()
		there := false
		m.Cluster().Read(func(w machines.View) { _, there = w.Storage.Volume(v.Config.UUID) })
		if !there {
			return true
		}
		select {
		case <-next:
		case <-ctx.Done():
			return false
		}
	}
}

// awaitReady returns when a new volume is served. The argument atLeast is that of waitVolume.
func (m *Creator) awaitReady(ctx context.Context, v *storage.Volume, atLeast int) error {
	if v.State == storage.Ready {
		m.catalog.AwaitServed(ctx, v.Config.UUID)
		return nil
	}
	if err := m.waitVolume(ctx, v.Config.UUID, atLeast); err != nil || !v.IsReserved() {
		return err
	}
	_ = m.catalog.awaitReserve(ctx, v) // only the metadata is left to allocate, and status reports a failure
	return nil
}
