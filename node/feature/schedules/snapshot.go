package schedules

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
)

const (
	defaultKeptSnapshots = 24
	// maxKeptSnapshots leaves room below storage.MaxSnapshots for a new snapshot and for rollbacks.
	maxKeptSnapshots  = storage.MaxSnapshots - 6
	parallelSnapshots = 4
)

// snapshotJob takes snapshots and removes those that have expired. Its parameters are an
// api.SnapshotJob with the UUIDs of the volumes.
type snapshotJob struct {
	*feature.Deps
	services serviceSnapshots
}

func (snapshotJob) role() api.Role { return api.RoleOperator }

func (snapshotJob) requested(q api.ScheduleJob) bool { return q.Snapshot != nil }

func checkSnapshotJob(p api.SnapshotJob) error {
	counts := snapshotRules(p).Counts()
	switch {
	case slices.Min(counts) < 0 || slices.Max(counts) > maxKeptSnapshots || snapshotRules(p).Total() > maxKeptSnapshots:
		return usage("invalid numbers of snapshots to keep: must not be negative, and at most %d in total", maxKeptSnapshots)
	case len(p.Volumes) > 0 && p.Selector != "":
		return usage("a schedule selects its volumes either by name or by a selector")
	case p.Tenant != "" && (len(p.Volumes) > 0 || p.Service != "") && p.Selector == "":
		return usage("a schedule that names its volumes or a service cannot be limited to a tenant")
	case len(p.Volumes) > maxChosen:
		return usage("too many volumes: %d, but a schedule can name at most %d; use a selector", len(p.Volumes), maxChosen)
	}
	return nil
}

func (j snapshotJob) prepare(_ context.Context, q api.ScheduleJob) (any, string, error) {
	p, s := *q.Snapshot, j.Storage()
	p.Keep = cmp.Or(p.Keep, defaultKeptSnapshots)
	if err := cmp.Or(checkSnapshotJob(p), j.services.check(p.ScheduledService, len(p.Volumes) > 0 || p.Selector != "")); err != nil {
		return nil, "", err
	}
	if p.Service != "" {
		p.Together = false // the snapshot of a service always covers all of its volumes
		return p, "", nil
	}
	if err := j.checkTenant(p.Tenant); err != nil {
		return nil, "", err
	}
	p.Volumes = nil
	for _, name := range q.Snapshot.Volumes {
		v := s.FindVolume(name)
		if v == nil {
			return nil, "", status.VolumeNotFound(name)
		}
		if err := v.CheckNotHidden("schedule snapshots of volume"); err != nil {
			return nil, "", err
		}
		if neverHasSnapshots(v) {
			return nil, "", usage("volume %s cannot have snapshots: %s", v.Name, snapshots.Unsuitable(v))
		}
		p.Volumes = append(p.Volumes, v.IdentityUUID())
	}
	p.Volumes = slices.Compact(slices.Sorted(slices.Values(p.Volumes)))
	ids, err := snapshotVolumes(s, p)
	if err != nil {
		return nil, "", err
	}
	warning, err := checkGroups(s, p, ids)
	if len(ids) == 0 {
		warning = "the schedule covers no volume yet"
	}
	return p, advice.JoinWarnings(warning, leftOutWarning(s, p)), err
}

// checkGroups returns an error if one snapshot of a run would cover too many volumes. A tenant that the
// schedule does not name only causes a warning, because its volumes get a snapshot of their own.
func checkGroups(s *storage.State, p api.SnapshotJob, ids []string) (warning string, err error) {
	groups := [][]string{ids}
	if len(p.Volumes) == 0 {
		groups = byOwner(s, ids)
	}
	for _, group := range groups {
		if !p.Together || len(group) <= storage.MaxSnapshotGroup {
			continue
		}
		text := fmt.Sprintf("one snapshot can cover at most %d volumes, not %d", storage.MaxSnapshotGroup, len(group))
		owner := s.Volumes[group[0]].Owner
		if len(p.Volumes) > 0 || owner == "" || owner == p.Tenant {
			return "", usage("%s", text)
		}
		warning = advice.JoinWarnings(warning, "each run fails for the volumes of tenant "+owner+", because "+text)
	}
	return warning, nil
}

// checkTenant returns an error unless a schedule can be limited to the tenant, which may be empty.
func (j snapshotJob) checkTenant(tenant string) error {
	if tenant == "" {
		return nil
	}
	exists := tenant == api.NoTenant
	if !exists {
		j.Cluster().Read(func(v machines.View) { _, exists = v.Storage.Quota(tenant) })
	}
	if !exists {
		return api.Errorf(api.CodeNotFound, "clusteradm tenant list", "tenant %.80q not found", tenant)
	}
	return nil
}

func neverHasSnapshots(v *storage.Volume) bool {
	return v.Reaches() || v.Origin != nil && v.Origin.ReadOnly
}

// liveVolume returns the volume with a UUID, or nil if it was deleted. A hidden volume counts as deleted, so
// that copies of its last contents never displace its earlier snapshots and backups.
func liveVolume(s *storage.State, id string) *storage.Volume {
	if v := s.Volumes[id]; v != nil && !v.IsHidden() {
		return v
	}
	return nil
}

// deletedItem returns the result for a volume that no longer exists. If the schedule names that
// volume, the run fails, because a restored volume has a new UUID and would stay unprotected.
func deletedItem(schedule, id string, named bool) api.RunItem {
	if !named {
		return api.RunItem{Name: id, State: api.RunSkipped, Detail: "the volume was deleted"}
	}
	return api.RunItem{Name: id, State: api.RunFailed, Next: advice.Run("schedule show %s", schedule),
		Detail: "the volume was deleted; undelete it, or edit the schedule to name the current volumes"}
}

// snapshotVolumes returns the sorted UUIDs of the volumes that a run covers.
func snapshotVolumes(s *storage.State, p api.SnapshotJob) (ids []string, err error) {
	if len(p.Volumes) > 0 {
		return namedVolumes(s, p.Volumes), nil
	}
	var selector api.Selector
	if p.Selector != "" {
		if selector, err = api.ParseSelector(p.Selector); err != nil {
			return nil, err
		}
	}
	for id, v := range s.Volumes {
		if p.Together && v.Loading != nil {
			continue // a volume that is still being filled would make the snapshot of the whole group fail
		}
		if selector.Matches(v.Labels) && ownedAsSelected(v, p) && !v.IsView() && !v.IsHidden() && !v.IsReplaced() &&
			!scratch.Is(v) && (p.Selector != "" || !v.Reaches()) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids, nil
}

func (j snapshotJob) describe(params json.RawMessage) (api.ScheduleJob, error) {
	var p api.SnapshotJob
	err := json.Unmarshal(params, &p)
	s := j.Storage()
	for i, id := range namedVolumes(s, p.Volumes) {
		p.Volumes[i] = nameOf(s, id)
	}
	slices.Sort(p.Volumes)
	return api.ScheduleJob{Snapshot: &p}, err
}

// snapshotRun is one leader's attempt at a run. It needs no checkpoint, because the snapshots carry
// the ID of the run. A new leader goes through all volumes again, and takes only the missing ones.
type snapshotRun struct {
	snapshotJob
	current *run
	params  api.SnapshotJob
	zone    *time.Location
	began   time.Time
	// ofService is the snapshot of the schedule's service, if it has one.
	ofService services.Snapshot
}

func (j snapshotJob) run(ctx context.Context, r *run) error {
	w := &snapshotRun{snapshotJob: j, current: r, began: j.Clock.Wall()}
	if err := json.Unmarshal(r.params, &w.params); err != nil {
		return fmt.Errorf("read the parameters of schedule %s: %w", r.schedule, err)
	}
	ids, err := snapshotVolumes(j.Storage(), w.params)
	if w.params.Service != "" {
		w.ofService, err = j.services.forRun(ctx, r, services.SnapshotRequest{Service: w.params.Service,
			MaxFreeze: w.params.MaxFreeze, RequestID: r.id, Schedule: r.schedule, Purpose: storage.ForSchedule, By: r.schedule,
			Tags: tagsOf(r.id)})
		if ids = w.ofService.Volumes; len(ids) == 0 {
			return err
		}
	}
	if err != nil {
		return err
	}
	if _, err := r.commit(ctx, func(rec *record) (err error) {
		x := &rec.Runs[0]
		x.Total, x.Done, x.Skipped, x.Failed, x.Items = len(ids), 0, 0, 0, nil
		w.zone, err = time.LoadLocation(rec.TimeZone)
		return err
	}); err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelSnapshots)
	for _, volumes := range w.batches(ctx, ids) {
		group.Go(func() error { return w.cover(ctx, volumes) })
	}
	return group.Wait()
}

// batches returns the volumes of each snapshot. Volumes that are down come last, so that they do not
// delay the others.
func (w *snapshotRun) batches(ctx context.Context, ids []string) (out [][]string) {
	switch {
	case w.params.Service != "", w.params.Together && len(w.params.Volumes) > 0:
		return [][]string{ids}
	case w.params.Together:
		return byOwner(w.Storage(), ids)
	}
	var down [][]string
	p := w.View(ctx)
	for _, id := range ids {
		if v := p.Storage.Volumes[id]; v != nil && snapshots.Served(&p.NodeInput, v) {
			out = append(out, []string{id})
		} else {
			down = append(down, []string{id})
		}
	}
	return append(out, down...)
}

// cover takes one snapshot, and commits the result for each of its volumes. Older snapshots are
// removed only after a success. If several volumes belong together, only deleted ones are skipped,
// because a snapshot of the others would be incomplete.
func (w *snapshotRun) cover(ctx context.Context, ids []string) error {
	var items []api.RunItem
	var volumes []*storage.Volume
	s := w.Storage()
	for _, id := range ids {
		if v := liveVolume(s, id); v == nil {
			items = append(items, deletedItem(w.current.schedule, id, len(w.params.Volumes) > 0))
		} else if why := snapshots.Unsuitable(v); why != "" && len(ids) == 1 {
			items = append(items, api.RunItem{Name: v.Name, State: api.RunSkipped, Detail: why})
		} else {
			volumes = append(volumes, v)
		}
	}
	name, failure := w.take(ctx, volumes)
	for _, v := range volumes {
		item, err := api.RunItem{Name: v.Name, State: api.RunOK, Detail: withWarnings(name, &w.ofService)}, failure
		if err == nil {
			err = prune(ctx, w.Deps, v.Config.UUID, w.current.schedule, retention{w.params, seriesOf(w.current.id)}, w.zone)
		}
		if err != nil {
			item = failedItem(v.Name, httpapi.Error(err))
		}
		items = append(items, item)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return checkpoint(ctx, w.current, func(_ *struct{}, result *api.ScheduleRun) {
		for _, item := range items {
			addItem(result, item)
		}
	})
}

// take takes the run's snapshot of the volumes unless it exists, and returns its name.
func (w *snapshotRun) take(ctx context.Context, volumes []*storage.Volume) (string, error) {
	if len(volumes) == 0 {
		return "", nil
	}
	if x := volumes[0].Snapshot(w.ofService.ID); x != nil {
		return x.Name, nil
	} else if w.params.Service != "" {
		return "", api.Errorf(api.CodeConflict, "clusteradm snapshot list", "the snapshot was removed meanwhile")
	}
	c := storage.SnapshotCreate{Request: w.current.id, Purpose: storage.ForSchedule, By: w.current.schedule,
		Name: snapshots.TimedName(volumes[0], w.current.schedule, w.began)}
	for _, s := range status.SnapshotsWhere(volumes[0], func(s *storage.Snapshot) bool { return s.Request == c.Request }) {
		c.Name = s.Name
	}
	for _, v := range volumes {
		c.Volumes = append(c.Volumes, v.Config.UUID)
	}
	for attempt := 1; ; attempt++ {
		_, err := snapshots.Take(ctx, w.Deps, c)
		if err == nil || httpapi.Error(err).Code != api.CodeConflict || attempt > 1 && w.Clock.Wall().Sub(w.began) > patience ||
			w.Clock.Sleep(ctx, time.Duration(attempt)*time.Second) != nil {
			return c.Name, err
		}
	}
}
