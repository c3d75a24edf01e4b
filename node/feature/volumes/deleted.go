package volumes

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

func (m *Admin) deletedRoutes(mux *httpapi.Router) {
	feature.ReadList(m.View, mux, api.RouteListDeletedVolumes, "DeletedVolumeList", status.Deleted)
	httpapi.Change(mux, api.RoutePurgeVolume, Queued(m, m.volumePurge))
	httpapi.Change(mux, api.RouteUndeleteVolume, Queued(m, m.volumeUndelete))
}

// undeleteHint returns the end of the response to a deletion, which explains how to undelete the
// volume. It returns "" if the volume cannot be undeleted.
func (m *Admin) undeleteHint(who api.Principal, id string) (text string) {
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
func (m *Admin) findDeleted(name, command string) (found storage.Volume, err error) {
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

func (m *Admin) volumePurge(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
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

func (m *Admin) volumeUndelete(ctx context.Context, who api.Principal, req api.Named[api.VolumeUndelete]) (api.Volume, error) {
	q := req.Body
	if q.RequestID == "" {
		q.RequestID = uuid.NewString()
	}
	if id := m.VolumeOfRequest(q.RequestID); id != "" {
		return m.RecoveredVolume(ctx, id)
	}
	d, err := m.findUndeletable(req.Name)
	if err != nil {
		return api.Volume{}, err
	}
	c := storage.VolumeUndelete{Request: q.RequestID, UUID: d.Config.UUID, Name: cmp.Or(q.As, d.DeletedName, d.Name)}
	if was, known := m.Record(d.Config.Primary); d.Reaches() && !(was.Active() && was.Roles.Storage) {
		// if the node is known, the volume waits for it
		if c.Node, err = m.successor(ctx, &d, ""); err != nil && !known {
			return api.Volume{}, err
		}
	}
	if err := m.applyNamed(ctx, c, func(s *storage.Machine) error {
		return checkNameOf(s, who, c.UUID, c.Name, d.Owner, advice.Run("volume recover %s --from %s --as NAME", d.Name, c.UUID))
	}); err != nil {
		return api.Volume{}, err
	}
	return m.RecoveredVolume(ctx, d.Config.UUID)
}

// VolumeOfRequest returns the UUID of the volume that a request created or undeleted, or "" if
// there is none.
func (m *Admin) VolumeOfRequest(request string) (id string) {
	m.Cluster().Read(func(v machines.View) { id = v.Storage.Shared().MadeBy(request) })
	return id
}

// AwaitServed waits until the primary serves a volume, but at most for four lease periods. It leaves the
// caller the last two seconds of ctx, because a view that is read after the deadline counts as stale.
func (m *Admin) AwaitServed(ctx context.Context, id string) {
	if deadline, limited := ctx.Deadline(); limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-2*time.Second))
		defer cancel()
	}
	for end := m.Clock.Now().Add(4 * m.Config.Times().TTL); m.Clock.Now() < end; {
		var now storage.Volume
		m.Cluster().Read(func(w machines.View) { now, _ = w.Storage.Volume(id) })
		if m.Served(id, now.Config.Primary) || m.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return
		}
	}
}

// RecoveredVolume returns the response for an undeleted or adopted volume, once the volume is
// served or the wait has timed out. If the replicas are unavailable, the request still succeeds,
// with a warning that explains what the volume is waiting for.
func (m *Admin) RecoveredVolume(ctx context.Context, id string) (api.Volume, error) {
	m.AwaitServed(ctx, id)
	a, err := status.Volume(m.View(ctx), id)
	if err == nil && a.Health == api.HealthFaulted {
		a.Warning = "the volume is not available yet: " + a.Cause
	}
	return a, err
}
