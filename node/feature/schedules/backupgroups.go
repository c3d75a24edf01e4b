package schedules

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature/services"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
)

// Volumes that belong together are backed up from one snapshot (SAFETY §10.18). Such a snapshot has the
// purpose storage.ForBackup, so package volumebackup removes it when neither a run, nor a job, nor the
// next backup needs it.

// backupGroup is a set of volumes that a run backs up from one snapshot.
type backupGroup struct {
	volumes []string // UUIDs, sorted
	// service is set if all of the volumes belong to that service.
	service string

	once  sync.Once
	taken services.Snapshot
	err   error // why there is no snapshot
}

// groupBackups returns the group of each volume that has one. ids lists the volumes of the run, and
// ofServices has the volumes of each service. Groups that share a volume are merged.
func groupBackups(s *storage.State, p api.BackupSchedule, ids []string, ofServices map[string][]string) map[string]*backupGroup {
	groups := map[string]*backupGroup{}
	add := func(service string, volumes []string) {
		g := &backupGroup{service: service}
		for _, id := range volumes {
			if v := liveVolume(s, id); groups[id] != nil {
				g.volumes = append(g.volumes, groups[id].volumes...)
			} else if _, covered := slices.BinarySearch(ids, id); covered && v != nil && snapshots.Unsuitable(v) == "" {
				g.volumes = append(g.volumes, id)
			}
		}
		g.volumes = slices.Compact(slices.Sorted(slices.Values(g.volumes)))
		for _, id := range g.volumes {
			if !slices.Contains(volumes, id) {
				g.service = ""
			}
			if len(g.volumes) > 1 {
				groups[id] = g
			}
		}
	}
	if p.Together && len(p.Volumes) > 0 {
		add("", ids)
	} else if p.Together {
		for _, owned := range byOwner(s, ids) {
			add("", owned)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(ofServices)) {
		add(name, ofServices[name])
	}
	return groups
}

// runTag returns the end of storage.Snapshot.Request for the snapshots of a run of backups.
func runTag(run string) string { return "/" + run }

// backupRequest returns the request for a run's snapshot of a service.
func backupRequest(r *run, repository string, p api.ScheduledService) services.SnapshotRequest {
	return services.SnapshotRequest{Service: p.Service, MaxFreeze: p.MaxFreeze, RequestID: r.id + p.Service,
		Schedule: r.schedule, Purpose: storage.ForBackup, By: repository, Tags: runTag(r.id)}
}

// runSnapshots returns a function that reports whether a snapshot belongs to a run that is in progress.
func (j *backupJob) runSnapshots() (func(*storage.Snapshot) bool, error) {
	all, err := readAll(j.Host)
	var tags []string
	for _, rec := range all {
		if rec.Job == api.JobBackup && rec.Current != "" {
			tags = append(tags, runTag(rec.Current))
		}
	}
	return func(x *storage.Snapshot) bool {
		return slices.ContainsFunc(tags, func(tag string) bool { return strings.HasSuffix(x.Request, tag) })
	}, err
}

// earlierSnapshot returns the ID of the group's snapshot that an earlier leader has taken for the run, or 0.
func (g *backupGroup) earlierSnapshot(s *storage.State, run string) (id uint64) {
	for _, volume := range g.volumes {
		v := s.Volumes[volume]
		for i := 0; v != nil && i < len(v.Snapshots); i++ {
			x := &v.Snapshots[i]
			if x.Usable() && strings.HasSuffix(x.Request, runTag(run)) &&
				!slices.ContainsFunc(g.volumes, func(member string) bool { return !slices.Contains(x.Group, member) }) {
				id = max(id, x.ID)
			}
		}
	}
	return id
}

// takeGroup takes the snapshot of a group. It pauses a running service as `service snapshot` does, but
// only once. If that fails, the snapshot is crash-consistent.
func (j *backupJob) takeGroup(ctx context.Context, r *run, p api.BackupSchedule, g *backupGroup) (services.Snapshot, error) {
	taken := services.Snapshot{ID: g.earlierSnapshot(j.Storage(), r.id)}
	if taken.ID != 0 {
		return taken, nil
	}
	if x := j.services.find(g.service); x != nil {
		why := "is not running"
		if x.Owner != nil {
			limited, cancel := context.WithTimeout(ctx, patience)
			paused, err := j.services.take(limited, backupRequest(r, p.Repository, api.ScheduledService{Service: g.service}))
			cancel()
			switch {
			case err != nil:
				why = "was not paused: " + httpapi.Error(err).Message
			case paused.ID == g.earlierSnapshot(j.Storage(), r.id): // it covers the whole group
				return paused, nil
			default:
				why = "has a volume without a writable filesystem, which its consistent snapshot does not cover"
			}
		}
		taken.Warnings = []string{fmt.Sprintf("the backup is only crash-consistent, because service %s %s", g.service, why)}
	}
	for began := j.Clock.Now(); ; {
		first := j.Storage().Volumes[g.volumes[0]]
		if first == nil {
			return taken, api.Errorf(api.CodeNotFound, "", "one of the volumes was deleted")
		}
		var err error
		taken.ID, err = snapshots.Take(ctx, j.services.Deps, storage.SnapshotCreate{Request: "group" + runTag(r.id), Volumes: g.volumes,
			Name: snapshots.TimedName(first, r.schedule, j.Clock.Wall()), Purpose: storage.ForBackup, By: p.Repository})
		if err == nil {
			return taken, nil
		}
		code := httpapi.Error(err).Code
		if code != api.CodeConflict && code != api.CodeExists && code != api.CodeTimeout || j.Clock.Now().Sub(began) > patience ||
			j.Clock.Sleep(ctx, groupRetry) != nil {
			return services.Snapshot{}, err
		}
	}
}

// backUpMember implements a backUpFunc for a volume of a group. The first volume takes the group's
// snapshot. A volume without that snapshot is backed up alone, because that is better than no backup.
// The run then fails if the schedule demands one snapshot.
func (j *backupJob) backUpMember(ctx context.Context, r *run, p api.BackupSchedule, id string, g *backupGroup,
	yield func()) (api.RunItem, error) {
	g.once.Do(func() { g.taken, g.err = j.takeGroup(ctx, r, p, g) })
	if ctx.Err() != nil {
		return api.RunItem{}, ctx.Err()
	}
	if v := j.Storage().Volumes[id]; v != nil && v.Snapshot(g.taken.ID).Usable() {
		item, err := j.backUp(ctx, r, p, id, v.Snapshot(g.taken.ID).Name, yield)
		if item.State == api.RunOK {
			item.Detail = withWarnings(item.Detail, &g.taken)
		}
		return item, err
	}
	item, err := j.backUp(ctx, r, p, id, "", yield)
	if item.State != api.RunOK {
		return item, err
	}
	why := "their snapshot was removed or lost"
	if g.err != nil {
		why = httpapi.Error(g.err).Message
	}
	item.Detail += "; the backup does not show the same moment as those of the volumes that belong to it: " + why
	if p.Together || p.Service != "" {
		item.State, item.Next = api.RunFailed, "clusteradm volume list"
	}
	return item, err
}
