package volumes

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Deleter deletes, undeletes and purges volumes.
type Deleter struct {
	feature.Deps
	catalog   *Catalog
	primaries *Primaries
}

func (m *Deleter) volumeDelete(ctx context.Context, who api.Principal, req api.VolumeDelete) (api.Done, error) {
	if req.Now {
		if err := who.Require(api.RoleAdmin, "erase a volume immediately"); err != nil {
			return api.Done{}, err
		}
	}
	v, err := m.catalog.findVolume(who, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	id := v.Config.UUID
	var keep *storage.Keep
	if !req.Now {
		keep = m.keepFor(who)
	}
	if _, err := m.Erase(ctx, deletionOrder(who, &v, keep)); err != nil {
		return api.Done{}, m.explainInUse(who, &v, err)
	}
	// Wait until the primary confirms that it has drained the I/O. The record is then removed, and
	// the replicas are erased or retained.
	for {
		_, _, next := m.Cluster().Changed()
		if left := m.Storage().Volumes[id]; left == nil || !status.SeesVolume(who, left) {
			return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(),
				Message: "volume " + v.Name + " was deleted" + m.undeleteHint(who, id)}, nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			next := advice.Run("volume show %s", v.Name)
			if rec, _ := m.Record(v.Config.Primary); !rec.Active() {
				next = storage.NextReset(v.Config.Primary)
			}
			return api.Done{}, api.Errorf(api.CodeTimeout, next,
				"volume %s is marked for deletion, but cannot be deleted until its primary %s confirms that all I/O "+
					"has stopped", v.Name, v.Config.Primary)
		}
	}
}

func (m *Deleter) deletedRoutes(mux *httpapi.Router) {
	feature.ReadList(m.View, mux, api.RouteListDeletedVolumes, "DeletedVolumeList", status.Deleted)
	httpapi.Change(mux, api.RoutePurgeVolume, Queued(m.catalog, m.volumePurge))
	httpapi.Change(mux, api.RouteUndeleteVolume, Queued(m.catalog, m.volumeUndelete))
}

// undeleteHint returns the end of the response to a deletion, which explains how to undelete the
// volume. It returns "" if the volume cannot be undeleted.
func (m *Deleter) undeleteHint(who api.Principal, id string) (text string) {
	leases, format := m.Table.Leases(), m.Format()
	m.Cluster().Read(func(v machines.View) {
		if hidden := v.Storage.Shared().Volumes[id]; hidden != nil {
			text = "; its snapshots remain under the volume name " + hidden.Name
		}
		if d := v.Storage.Shared().Deleted[id]; d != nil {
			how := "you can undelete it"
			if who.Tenant != "" {
				how = "an operator can undelete it"
			}
			text = "; until " + d.Kept.Until.Format(time.RFC3339) + " " + how + ": " + advice.Run("volume recover %s --from %s", d.Name, id)
			if !d.Kept.Until.IsZero() && mayLoseAllReplicas(d, leases, format) {
				text += "; however, it may be erased within seconds, because its nodes are low on free space"
			}
			if v.Storage.Shared().CheckOriginKept(d) != nil {
				text = "; it cannot be undeleted, because it was still reading from a snapshot that has been removed"
			}
		}
	})
	return text
}

// mayLoseAllReplicas reports whether the lack of space on the nodes of the deleted volume v may end its retention now.
func mayLoseAllReplicas(v *storage.Volume, leases map[string]lease.Seen, format uint32) bool {
	low := func(node string) bool { return leader.IsLowOnSpace(leases[node].Room) }
	left := v.Clone()
	left.Config.ISR = slices.DeleteFunc(left.Config.ISR, low)
	return v.Store == "" && (len(left.Config.ISR) == 0 ||
		slices.ContainsFunc(v.Config.Members(), func(n string) bool { return low(n) && (format < clusterformat.Recovery || !v.SurvivesWithout(n)) }))
}

// findDeleted returns the deleted volume with the given name or UUID. It returns an error if
// several deleted volumes had that name.
func (m *Deleter) findDeleted(name, command string) (found storage.Volume, err error) {
	var all []storage.Volume
	m.Cluster().Read(func(v machines.View) { all = v.Storage.Shared().ListDeleted() })
	if i := slices.IndexFunc(all, func(v storage.Volume) bool { return v.Config.UUID == name }); i >= 0 {
		return all[i], nil
	}
	all = slices.DeleteFunc(all, func(v storage.Volume) bool { return v.Name != name })
	switch len(all) {
	case 0:
		return found, api.Errorf(api.CodeNotFound, "clusteradm volume list --deleted", "deleted volume %q not found", name)
	case 1:
		return all[0], nil
	}
	last := all[len(all)-1]
	return found, api.Errorf(api.CodeConflict, command+" "+advice.Quote(last.Config.UUID),
		"%d deleted volumes are named %s: specify one by its UUID (clusteradm volume list --deleted); "+
			"the most recent one was deleted at %s",
		len(all), name, last.Kept.At.Format(time.RFC3339))
}

func (m *Deleter) volumePurge(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	d, err := m.findDeleted(req.Name, "clusteradm volume delete --now")
	if err != nil {
		return api.Done{}, err
	}
	res, err := m.Erase(ctx, erasure.Purge(erasure.Requested, &d, erasure.ByUser))
	if err != nil {
		return api.Done{}, err
	}
	return api.Done{APIVersion: api.Version, Index: res.Index, Message: "deleted volume " + d.Name + " was erased"}, nil
}

func (m *Deleter) volumeUndelete(ctx context.Context, who api.Principal, req api.Named[api.VolumeUndelete]) (api.Volume, error) {
	q := req.Body
	if q.RequestID == "" {
		q.RequestID = uuid.NewString()
	}
	if id := m.catalog.VolumeOfRequest(q.RequestID); id != "" {
		return m.catalog.RecoveredVolume(ctx, id)
	}
	d, err := m.findUndeletable(req.Name)
	if err != nil {
		return api.Volume{}, err
	}
	c := storage.VolumeUndelete{Request: q.RequestID, UUID: d.Config.UUID, Name: cmp.Or(q.As, d.DeletedName, d.Name)}
	if was, known := m.Record(d.Config.Primary); d.Reaches() && !(was.Active() && was.Roles.Storage) {
		// if the node is known, the volume waits for it
		if c.Node, err = m.primaries.successor(ctx, &d, ""); err != nil && !known {
			return api.Volume{}, err
		}
	}
	if err := m.catalog.applyNamed(ctx, c, func(s *storage.Machine) error {
		return checkNameOf(s, who, c.UUID, c.Name, d.Owner, advice.Run("volume recover %s --from %s --as NAME", d.Name, c.UUID))
	}); err != nil {
		return api.Volume{}, err
	}
	return m.catalog.RecoveredVolume(ctx, d.Config.UUID)
}

// DeleteVolume deletes the volume with the given UUID, and returns the message for the caller.
func (m *Deleter) DeleteVolume(ctx context.Context, who api.Principal, id string) (message string, err error) {
	done, err := m.volumeDelete(ctx, who, api.VolumeDelete{Name: id})
	return done.Message, err
}

// Undelete restores the deleted or hidden volume with the given UUID under a name.
func (m *Deleter) Undelete(ctx context.Context, who api.Principal, id, name string) error {
	_, err := m.volumeUndelete(ctx, who, api.Named[api.VolumeUndelete]{Name: id, Body: api.VolumeUndelete{As: name}})
	return err
}
