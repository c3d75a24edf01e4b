package volumes

import (
	"cmp"
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func (m *Editor) volumeReserve(ctx context.Context, who api.Principal, v *storage.Volume,
	q api.VolumeReserve) (api.Volume, error) {
	var size int64
	if q.Reserved {
		size = max(v.Config.Size, v.Config.Want)
	}
	if err := m.reserve(ctx, v.Config.UUID, size); err != nil {
		return api.Volume{}, err
	}
	return showVolume(m.View(ctx), who, v.Config.UUID)
}

// ReserveByDefault reserves the space of the volume that a request ID has created, unless that was
// already decided. It returns a warning if the volume stays thin-provisioned.
func (m *Editor) ReserveByDefault(ctx context.Context, requestID string) (warning string) {
	s := m.Storage()
	v := s.Volumes[s.MadeBy(requestID)]
	if v == nil || v.Reserve.Index != 0 {
		return ""
	}
	err := m.reserve(ctx, v.Config.UUID, v.Config.Size)
	if err == nil {
		return ""
	}
	e := httpapi.Error(err)
	return "the space of volume " + v.Name + " is not reserved, so its writes fail if the disk fills up: " + e.Message +
		"; next: " + cmp.Or(e.Next, advice.Run("volume reserve %s", v.Name))
}

// checkReserve returns an error if a new volume cannot reserve its space as requested.
func (c *creation) checkReserve() error {
	switch {
	case !c.Reserved:
		return nil
	case c.Store != "":
		return api.Errorf(api.CodeUsage, "omit --reserve, and allocate the backing store with the tool that manages it",
			"--reserve cannot be combined with --store")
	case c.who.Tenant != "":
		return api.Errorf(api.CodeDenied, "omit --reserve",
			"%v may not reserve disk space: the operator role is required", c.who).WithReason(api.ReasonRole)
	}
	return nil
}

// reserve makes the replicas of a volume reserve space for size bytes, or none if size is 0. If a
// running replica cannot, it restores the previous reservation and returns an error.
func (m *Editor) reserve(ctx context.Context, id string, size int64) error {
	unlock, err := m.reserving.Lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	was := m.Storage().Volumes[id]
	if was == nil {
		return api.Errorf(api.CodeNotFound, "clusteradm volume list", "the volume was deleted in the meantime")
	}
	if size > was.Reserve.Bytes {
		if err := m.catalog.keepDeleted(id, size, was.Config.Members()); err != nil {
			return err
		}
	}
	err = m.applyReserve(ctx, id, size)
	if err != nil && size > 0 && size != was.Reserve.Bytes && api.AsError(err).Code == api.CodeRefused {
		_ = m.applyReserve(ctx, id, was.Reserve.Bytes) // status reports a reservation that remains unmet
	}
	return err
}

// keepDeleted returns an error if a reservation of size bytes for the volume id would make one of the nodes erase a
// deleted volume.
func (m *Catalog) keepDeleted(id string, size int64, nodes []string) error {
	leases := m.Table.Leases()
	for _, node := range nodes {
		missing := size
		if r := leases[node].Report(id); r != nil {
			missing -= r.Allocated
		}
		if err := leader.RefuseReservation(m.Storage(), node, leases[node].Room, missing); err != nil {
			return err
		}
	}
	return nil
}

func (m *Editor) applyReserve(ctx context.Context, id string, size int64) error {
	v, err := httpapi.Value[storage.Volume](m.Apply(ctx, storage.VolumeReserve{UUID: id, Bytes: size}))
	if err != nil {
		return err
	}
	return m.catalog.awaitReserve(ctx, &v)
}

// awaitReserve returns when every running replica has adjusted its space to the record v, or one of
// them has failed to.
func (m *Catalog) awaitReserve(ctx context.Context, v *storage.Volume) (err error) {
	done := m.AwaitVolume(ctx, v.Config.UUID, func(now *storage.Volume) bool {
		leases, all := m.Table.Leases(), true
		for _, node := range now.Config.Members() {
			l := leases[node]
			record, _ := m.Record(node)
			switch r := l.Report(v.Config.UUID); {
			case record.Active() && l.Incarnation != record.Incarnation: // it has not reported to this leader yet
				all = false
			case l.Left <= 0 || l.Workers[string(ipc.Storage)].State == "down" || r != nil && r.State == "error":
				// The replica adjusts its space when it is opened.
			case r == nil || r.Reserve.Request != v.Reserve.Index:
				all = false
			case r.Reserve.Error != "":
				err = api.Errorf(api.CodeRefused, "free up disk space on "+node+" (see clusteradm node capacity), then run "+
					advice.Run("volume reserve %s", v.Name)+" or repeat the resize", "volume %s on %s: %s", v.Name, node,
					r.Reserve.Error)
				return true
			}
		}
		return all
	})
	if !done {
		return api.Errorf(api.CodeTimeout, "repeat the command, which continues where it stopped",
			"not all replicas of volume %s have adjusted their disk space yet", v.Name)
	}
	return err
}
