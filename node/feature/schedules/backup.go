package schedules

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/scratch"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

const (
	defaultKeptBackups = 14
	maxKeptBackups     = 1000
	defaultFullEvery   = 14
	// maxOpenBackups is the number of volumes of a run that may be unfinished at a time.
	maxOpenBackups = 8
	// parallelBackups is the number of them that transfer data, unless the schedule limits the rate.
	parallelBackups = 2
	// groupRetry is the time between two attempts to take the snapshot of a group.
	groupRetry = 2 * time.Second
)

// backupJob backs up volumes, a few at a time.
type backupJob struct {
	localnode.Base
	backups  *volumebackup.Backups
	services serviceSnapshots
}

// backupProgress is the checkpoint of a run.
type backupProgress struct {
	// After is the UUID up to which all volumes have started. Volumes start in the order of their UUIDs.
	After string `json:"after,omitempty"`
	// Open lists the volumes up to After that have no result yet.
	Open []string `json:"open,omitempty"`
}

func newBackupJob(base localnode.Base, backups *volumebackup.Backups, ofServices serviceSnapshots) *backupJob {
	j := &backupJob{Base: base, backups: backups, services: ofServices}
	backups.RefuseRemoval, backups.RunSnapshots = j.refuseRemoval, j.runSnapshots
	return j
}

// role is that of backup remove, because a schedule's retention also deletes backups.
func (*backupJob) role() api.Role { return api.RoleAdmin }

func (*backupJob) requested(q api.ScheduleJob) bool { return q.Backup != nil }

// refuseRemoval returns an error if a schedule uses a repository.
func (j *backupJob) refuseRemoval(repository string) error {
	all, err := readAll(j.Host)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		var p api.BackupSchedule
		if rec := all[name]; rec.Job == api.JobBackup && json.Unmarshal(rec.Params, &p) == nil && p.Repository == repository {
			return api.Errorf(api.CodeConflict, advice.Run("schedule remove %s", name),
				"backup repository %s is in use by schedule %s", repository, name)
		}
	}
	return err
}

func (j *backupJob) prepare(_ context.Context, q api.ScheduleJob) (any, string, error) {
	p := *q.Backup
	p.Keep, p.FullEvery, p.Volumes = cmp.Or(p.Keep, defaultKeptBackups), cmp.Or(p.FullEvery, defaultFullEvery), nil
	switch {
	case p.Keep < 1 || p.Keep > maxKeptBackups:
		return nil, "", usage("invalid number of backups to keep %d: must be 1 to %d", p.Keep, maxKeptBackups)
	case p.FullEvery < 1 || p.FullEvery > repo.MaxChain:
		return nil, "", usage("invalid interval of full backups %d: must be 1 to %d", p.FullEvery, repo.MaxChain)
	case len(q.Backup.Volumes) > maxChosen:
		return nil, "", usage("too many volumes: %d, but a schedule can name at most %d; name none to back up all",
			len(q.Backup.Volumes), maxChosen)
	}
	if err := j.services.check(p.ScheduledService, len(q.Backup.Volumes) > 0); err != nil {
		return nil, "", err
	}
	s := j.Storage()
	for _, name := range q.Backup.Volumes {
		v := s.FindVolume(name)
		if v == nil {
			return nil, "", status.VolumeNotFound(name)
		}
		if err := v.CheckNotHidden("schedule backups of volume"); err != nil {
			return nil, "", err
		}
		p.Volumes = append(p.Volumes, v.IdentityUUID())
	}
	p.Volumes = slices.Compact(slices.Sorted(slices.Values(p.Volumes)))
	p.Together = p.Together && p.Service == "" // the snapshot of a service always covers all of its volumes
	var warning string
	if p.Together {
		var err error
		warning, err = checkGroups(s, api.SnapshotJob{Together: true, Volumes: p.Volumes}, backedUp(s, p))
		if err != nil {
			return nil, "", err
		}
	}
	var sources []*storage.Volume
	if p.Service == "" {
		for _, id := range backedUp(s, p) {
			sources = append(sources, s.Volumes[id])
		}
	} else if x := j.services.find(p.Service); x != nil {
		for _, name := range x.Volumes() {
			if v := s.FindVolume(name); v != nil {
				sources = append(sources, v)
			}
		}
	}
	return p, warning, cmp.Or(volumebackup.CheckRate(p.Rate), checkPeriods(p), j.backups.Accepts(p.Repository, sources...))
}

// backedUp returns the sorted UUIDs of the volumes that a run covers.
func backedUp(s *storage.State, p api.BackupSchedule) []string {
	if len(p.Volumes) > 0 {
		return namedVolumes(s, p.Volumes)
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Volumes)), func(id string) bool {
		return liveVolume(s, id) == nil || s.Volumes[id].IsReplaced() || scratch.Is(s.Volumes[id])
	})
}

func (j *backupJob) describe(params json.RawMessage) (api.ScheduleJob, error) {
	var p api.BackupSchedule
	err := json.Unmarshal(params, &p)
	s := j.Storage()
	for i, id := range namedVolumes(s, p.Volumes) {
		p.Volumes[i] = nameOf(s, id)
	}
	slices.Sort(p.Volumes)
	return api.ScheduleJob{Backup: &p}, err
}

func (j *backupJob) run(ctx context.Context, r *run) error {
	var p api.BackupSchedule
	if err := json.Unmarshal(r.params, &p); err != nil {
		return fmt.Errorf("read the parameters of schedule %s: %w", r.schedule, err)
	}
	ids := backedUp(j.Storage(), p)
	var groups map[string]*backupGroup
	if p.Service == "" {
		groups = groupBackups(j.Storage(), p, ids, j.services.volumes())
	} else {
		taken, err := j.services.forRun(ctx, r, backupRequest(r, p.Repository, p.ScheduledService))
		if len(taken.Volumes) == 0 {
			return err
		}
		g := &backupGroup{}
		g.once.Do(func() { g.taken = taken })
		ids, groups = slices.Sorted(slices.Values(taken.Volumes)), map[string]*backupGroup{}
		for _, id := range ids {
			groups[id] = g
		}
	}
	backUp := func(ctx context.Context, id string, yield func()) (api.RunItem, error) {
		if g := groups[id]; g != nil {
			return j.backUpMember(ctx, r, p, id, g, yield)
		}
		return j.backUp(ctx, r, p, id, "", yield)
	}
	pass := backupPass{backUp: backUp, parallel: parallelBackups,
		checkpoint: func(ctx context.Context, change func(*backupProgress, *api.ScheduleRun)) error {
			return checkpoint(ctx, r, change)
		}}
	if p.Rate > 0 {
		pass.parallel = 1
	}
	return pass.run(ctx, ids)
}

// backUpFunc takes one volume to a result. It calls yield when the volume no longer transfers data, so
// that the next volume starts. It returns an error only if the run is interrupted.
type backUpFunc func(ctx context.Context, id string, yield func()) (api.RunItem, error)

// backupPass takes the volumes of a run to their results. It records each result when it arrives,
// because the cluster soon forgets a finished job, and a new leader would then repeat the backup
// (SAFETY §10.6).
type backupPass struct {
	backUp     backUpFunc
	checkpoint func(context.Context, func(*backupProgress, *api.ScheduleRun)) error
	// parallel is the number of volumes that may be open without having yielded.
	parallel int
}

// run backs up those of the sorted volumes that have no result yet.
func (b backupPass) run(ctx context.Context, ids []string) error {
	var rest, resumed []string
	err := b.checkpoint(ctx, func(progress *backupProgress, result *api.ScheduleRun) {
		resumed = slices.Clone(progress.Open)
		rest = slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
			return id <= progress.After && !slices.Contains(resumed, id)
		})
		result.Total = result.Done + result.Skipped + result.Failed + len(rest)
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var group errgroup.Group
	group.SetLimit(maxOpenBackups)
	transferring := semaphore.NewWeighted(int64(b.parallel))
	for _, id := range rest {
		yield := sync.OnceFunc(func() { transferring.Release(1) })
		if !slices.Contains(resumed, id) {
			if err := b.open(ctx, transferring, id); err != nil {
				cancel(err)
				break
			}
		} else if !transferring.TryAcquire(1) {
			yield = func() {} // the volume's job is running already, so its end must not be missed
		}
		group.Go(func() error {
			defer yield()
			if err := b.complete(ctx, id, yield); err != nil {
				cancel(err)
			}
			return nil
		})
	}
	return cmp.Or(group.Wait(), context.Cause(ctx))
}

// open waits for the turn of a volume, and records that the volume starts.
func (b backupPass) open(ctx context.Context, transferring *semaphore.Weighted, id string) error {
	if err := transferring.Acquire(ctx, 1); err != nil {
		return err
	}
	return b.checkpoint(ctx, func(progress *backupProgress, _ *api.ScheduleRun) {
		if id > progress.After {
			progress.After, progress.Open = id, append(progress.Open, id)
		}
	})
}

// complete backs up a volume, and records the result.
func (b backupPass) complete(ctx context.Context, id string, yield func()) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	item, err := b.backUp(ctx, id, yield)
	if err != nil {
		return err
	}
	return b.checkpoint(ctx, func(progress *backupProgress, result *api.ScheduleRun) {
		progress.Open = slices.DeleteFunc(progress.Open, func(open string) bool { return open == id })
		addItem(result, item)
	})
}

// backUp implements a backUpFunc. snapshot names the snapshot to back up, or is empty for a new one.
func (j *backupJob) backUp(ctx context.Context, r *run, p api.BackupSchedule, id, snapshot string,
	yield func()) (api.RunItem, error) {
	v := liveVolume(j.Storage(), id)
	if v == nil {
		return deletedItem(r.schedule, id, len(p.Volumes) > 0), nil
	}
	if why := snapshots.Unsuitable(v); why != "" && len(p.Volumes) == 0 {
		return api.RunItem{Name: v.Name, State: api.RunSkipped, Detail: why}, nil
	}
	var started api.BackupJob
	err := r.active.Retry(ctx, func() (err error) {
		// The request ID lets a new leader find the job that its predecessor has started.
		started, err = j.backups.Start(context.WithoutCancel(ctx), p.Repository,
			api.BackupCreate{Volume: id, Snapshot: snapshot, Verify: p.Verify,
				BackupOptions: api.BackupOptions{Rate: p.Rate, RequestID: r.id}},
			policyOf(r.schedule, r.timeZone, p))
		return err
	})
	if err != nil {
		return failedItem(v.Name, err), ctx.Err()
	}
	var results []string
	for _, jobID := range []string{started.ID, volumebackup.CleanupID(started.ID)} {
		switch ended, err := j.await(ctx, jobID, yield); {
		case err != nil:
			return failedItem(v.Name, err), ctx.Err()
		case ended.State == api.TaskStopped:
			return api.RunItem{Name: v.Name, State: api.RunSkipped, Detail: "a user stopped job " + jobID}, nil
		case ended.State == api.TaskFailed:
			return api.RunItem{Name: v.Name, State: api.RunFailed, Detail: ended.Why, Next: ended.Next}, nil
		default:
			results = append(results, ended.Result)
		}
	}
	return api.RunItem{Name: v.Name, State: api.RunOK, Detail: strings.Join(results, "; ")}, nil
}

// await waits for the end of a job, and yields at the latest then. If the run is stopped, it stops a
// backup too.
func (j *backupJob) await(ctx context.Context, id string, yield func()) (api.BackupJob, error) {
	defer yield()
	latest, err := j.backups.Await(ctx, id, yield)
	if err != nil && errors.Is(context.Cause(ctx), corejob.ErrEnded) && latest.Kind == api.TaskBackup {
		if _, err := j.backups.Stop(context.WithoutCancel(ctx), id); err != nil {
			j.Log.Warn("cannot stop the backup of a stopped run", zap.String("job", id), zap.Error(err))
		}
	}
	return latest, err
}
