package snapshots

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

func (m manager) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListSnapshots, m.list)
	httpapi.Change(mux, api.RouteCreateSnapshot, m.create)
	httpapi.Read(mux, api.RouteGetSnapshot, m.show)
	httpapi.Change(mux, api.RouteRemoveSnapshot, m.remove)
	httpapi.Change(mux, api.RouteHoldSnapshot, func(ctx context.Context, who api.Principal, req api.OfSnapshot[api.None]) (api.Done, error) {
		return m.setHold(ctx, who, req, true)
	})
	httpapi.Change(mux, api.RouteReleaseSnapshot, func(ctx context.Context, who api.Principal, req api.OfSnapshot[api.None]) (api.Done, error) {
		return m.setHold(ctx, who, req, false)
	})
	httpapi.Read(mux, api.RoutePlanRollback, m.previewRollback)
	httpapi.Change(mux, api.RouteStartRollback, m.startRollback)
	httpapi.Change(mux, api.RouteAbortRollback, m.abortRollback)
	httpapi.Read(mux, api.RouteGetSnapshotQuota, m.showQuota)
	httpapi.Change(mux, api.RouteSetSnapshotQuota, m.setQuota)
}

// withSnapshots returns the volumes that have snapshots, sorted by name.
func withSnapshots(state *storage.State) []*storage.Volume {
	out := slices.DeleteFunc(slices.Collect(maps.Values(state.Volumes)), func(v *storage.Volume) bool {
		return len(v.Snapshots) == 0 && v.Rollback == nil
	})
	slices.SortFunc(out, func(a, b *storage.Volume) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

func (m manager) list(ctx context.Context, who api.Principal, req api.SnapshotQuery) (api.List[api.Snapshot], error) {
	p := m.View(ctx)
	volumes := make([]*storage.Volume, 1)
	var err error
	if req.Volume == "" {
		volumes = withSnapshots(p.Storage)
	} else if volumes[0], err = findSnapshotted(p.Storage, who, req.Volume); err != nil {
		return api.List[api.Snapshot]{}, err
	}
	items, d := []api.Snapshot{}, newDescriber(&p.NodeInput, who)
	if d.aborted, err = aborted.Get(m.Host); err != nil {
		return api.List[api.Snapshot]{}, err
	}
	for _, v := range volumes {
		for i := range v.Snapshots {
			if s := &v.Snapshots[i]; who.Sees(v.Owner) && s.Listed() && req.Selector.Matches(s.Labels) {
				items = append(items, d.describe(v, s))
			}
		}
	}
	return httpapi.List("SnapshotList", api.Status{Stale: p.Stale, Index: p.Index}, items), nil
}

func (m manager) show(ctx context.Context, who api.Principal, req api.OfSnapshot[api.None]) (api.Snapshot, error) {
	p := m.View(ctx)
	v, s, err := Find(p.Storage, who, req.Volume, req.Name)
	if err != nil {
		return api.Snapshot{}, err
	}
	d := newDescriber(&p.NodeInput, who)
	d.aborted, err = aborted.Get(m.Host)
	return d.describe(v, s), err
}

func (m manager) create(ctx context.Context, who api.Principal, q api.SnapshotCreate) (api.SnapshotGroup, error) {
	if n := len(q.Volumes); n == 0 || n > storage.MaxSnapshotGroup {
		return api.SnapshotGroup{}, api.Errorf(api.CodeUsage, "clusteradm snapshot create --help",
			"a snapshot must cover 1 to %d volumes, not %d", storage.MaxSnapshotGroup, n)
	}
	state := m.Storage()
	c := storage.SnapshotCreate{Request: q.RequestID, Name: q.Name, Labels: q.Labels}
	for _, name := range q.Volumes {
		v, err := findVolume(state, who, name)
		if err != nil {
			return api.SnapshotGroup{}, err
		}
		c.Volumes = append(c.Volumes, v.Config.UUID)
	}
	id, warnings, err := m.takeFrozen(ctx, who.Tenant, c)
	if err != nil && q.IfNotExists && httpapi.Error(err).Code == api.CodeExists {
		if id, err = existing(m.Storage(), c); err == nil {
			err = m.awaitReady(ctx, c.Volumes[0], id)
		}
	}
	if err != nil {
		return api.SnapshotGroup{}, err
	}
	p := m.View(ctx)
	group, err := Describe(&p, who, id, c.Volumes...)
	group.Warning = strings.TrimSuffix(strings.Join(append(warnings, group.Warning), "; "), "; ")
	return group, err
}

// existing returns the ID of the snapshot that has the name of c and covers exactly its volumes.
func existing(state *storage.State, c storage.SnapshotCreate) (id uint64, err error) {
	for _, volume := range c.Volumes {
		v, s, err := Find(state, api.Principal{}, volume, c.Name)
		if err != nil || id != 0 && s.ID != id || len(groupOf(v, s)) != len(c.Volumes) {
			return 0, api.Errorf(api.CodeExists, "clusteradm snapshot list",
				"snapshot %s already exists, but covers other volumes", c.Name).WithReason(api.ReasonMismatch)
		}
		id = s.ID
	}
	return id, nil
}

func (m manager) remove(ctx context.Context, who api.Principal, req api.OfSnapshot[api.None]) (api.Done, error) {
	p := m.View(ctx)
	v, s, err := Find(p.Storage, who, req.Volume, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	if !who.Sees("") && (s.By != "" || s.Purpose != storage.ForUser && s.Purpose != storage.ForRollback) {
		return api.Done{}, who.Require(api.RoleAdmin, "remove snapshot "+fullName(v, s)+", which the cluster manages")
	}
	if err := checkRemoval(&p.NodeInput, v, s); err != nil {
		return api.Done{}, err
	}
	if err := m.removeSnapshot(ctx, erasure.Requested, v.Config.UUID, s.ID, erasure.ByUser); err != nil {
		return api.Done{}, err
	}
	text := "snapshot " + fullName(v, s) + " was removed"
	if clones := newDescriber(&p.NodeInput, who).describe(v, s).Clones; len(clones) > 0 {
		text += "; its space stays in use while these volumes read from it: " + strings.Join(clones, ", ")
	}
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(), Message: text}, nil
}
