package volumebackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

const (
	// The pause after a failed attempt doubles within these limits.
	minPause = 500 * time.Millisecond
	maxPause = 30 * time.Second
	// checkpointInterval is how often a checkpoint is written to the Raft log.
	checkpointInterval = 30 * time.Second
)

var (
	errStopped  = errors.New("the job was stopped")
	errFinished = errors.New("the job has already finished")
)

// runner drives one job on the leader.
type runner struct {
	*Backups
	id   string
	stop context.CancelCauseFunc

	current    job   // as it was last committed
	failures   int   // counts the failed attempts, and so selects another node
	checkpoint int64 // may be ahead of current.Checkpoint

	activity activity // guarded by Backups.mu
}

// activity is what only the leader knows about a job.
type activity struct {
	node     string
	progress repo.Progress
	rate     int64
	// failure is the error of the last attempt, unless the job has made progress since.
	failure      *api.Error
	failingSince time.Time
}

func (a activity) fill(doc *api.BackupJob) {
	doc.Node, doc.Done, doc.Size, doc.Resumed, doc.Rate = a.node, a.progress.Done, a.progress.Size, a.progress.Resumed, a.rate
}

func (b *Backups) activityOf(id string) activity {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r := b.runners[id]; r != nil {
		return r.activity
	}
	return activity{}
}

func (r *runner) note(change func(*activity)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.activity)
}

// outcome is the result of a successful job.
type outcome struct {
	text   string
	record func(*state) // commits the job's effects together with its end; may be nil
}

// tick starts and stops runners. They continue until termCtx is canceled.
func (b *Backups) tick(termCtx context.Context) {
	s, _ := b.state() // problems reports the error
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, j := range s.unfinished() {
		if b.runners[j.ID] == nil && (j.Stopping || s.blocker(j) == nil) && termCtx.Err() == nil {
			b.launchLocked(termCtx, j.ID)
		}
		if r := b.runners[j.ID]; r != nil && j.Stopping {
			r.stop(errStopped)
		}
	}
}

func (b *Backups) launchLocked(termCtx context.Context, id string) {
	ctx, stop := context.WithCancelCause(termCtx)
	r := &runner{Backups: b, id: id, stop: stop}
	b.runners[id] = r
	b.Go(func() {
		defer stop(nil)
		if err := r.run(termCtx, ctx); err != nil && termCtx.Err() == nil && !errors.Is(err, errFinished) {
			r.noteFailure(err)
			_ = b.Clock.Sleep(termCtx, 5*time.Second) // the pause may be cut short
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.runners, id)
	})
}

// run takes the job to its end. If it returns an error, tick starts another runner.
func (r *runner) run(termCtx, ctx context.Context) error {
	// The state of a new leader may not yet show what its predecessor has done.
	if err := r.Current(termCtx); err != nil {
		return err
	}
	if err := r.commit(termCtx, func(*state, *job) {}); err != nil {
		return err
	}
	if r.checkpoint = r.current.Checkpoint; r.current.Stopping {
		r.stop(errStopped)
	}
	result, cause := r.persist(ctx)
	if termCtx.Err() != nil {
		return termCtx.Err()
	}
	if cause != nil && r.current.Kind == api.TaskBackupRestore {
		if err := r.discardTarget(termCtx, &r.current); err != nil {
			return err
		}
	}
	return r.finish(termCtx, result, cause)
}

// persist repeats attempts until the job succeeds, fails permanently or is stopped.
func (r *runner) persist(ctx context.Context) (outcome, error) {
	for pause := minPause; ctx.Err() == nil; pause = min(2*pause, maxPause) {
		result, err := r.attempt(ctx)
		if err == nil || isPermanent(err) {
			return result, err
		}
		if r.activityOf(r.id).failure == nil {
			pause = minPause
		}
		if ctx.Err() == nil {
			r.noteFailure(err)
		}
		_ = r.Clock.Sleep(ctx, pause) // the loop checks the context
	}
	return outcome{}, context.Cause(ctx)
}

func (r *runner) attempt(ctx context.Context) (outcome, error) {
	switch r.current.Kind {
	case api.TaskBackup:
		return r.runBackup(ctx)
	case api.TaskBackupVerify:
		return r.runVerify(ctx)
	case api.TaskBackupRestore:
		return r.runRestore(ctx)
	case api.TaskBackupRemove:
		return r.runRemove(ctx)
	}
	return outcome{}, failure("upgrade clusterd on every node", "this version of clusterd has no job %q", r.current.Kind)
}

func (r *runner) noteFailure(err error) {
	r.Log.Warn("backup job interrupted; retrying", zap.String("job", r.id), zap.Error(err))
	r.failures++
	r.note(func(a *activity) {
		if a.failure == nil {
			a.failingSince = r.Clock.Wall()
		}
		a.failure = api.AsError(err)
	})
}

// commit applies change to the job's record, unless the job has finished.
func (r *runner) commit(ctx context.Context, change func(*state, *job)) error {
	var j *job
	err := r.update(ctx, func(s *state) error {
		if j = s.job(r.id); j == nil || j.State.Finished() {
			return errFinished
		}
		change(s, j)
		return nil
	})
	if err == nil {
		r.current = *j
	}
	return err
}

// step runs a step on one of the repository's nodes. It tries the preferred nodes first.
func (r *runner) step(ctx context.Context, s step, preferred ...string) (stepStatus, error) {
	where, err := r.unseal(ctx, r.current.Repository)
	if err != nil {
		return stepStatus{}, err
	}
	nodes, err := r.onlineNodes(ctx, where)
	if err != nil {
		return stepStatus{}, err
	}
	first := max(0, slices.IndexFunc(nodes, func(node string) bool { return slices.Contains(preferred, node) }))
	node := nodes[(first+r.failures)%len(nodes)]
	r.note(func(a *activity) { a.node = node })
	s.Rate, s.Checkpoint = r.current.Limit, r.checkpoint
	return r.runStep(ctx, node, r.id, where, s, r.observer(ctx))
}

// observer returns the function that records the progress of a step that starts now.
func (r *runner) observer(ctx context.Context) func(repo.Progress) {
	began := r.Clock.Now()
	nextCommit := began.Add(checkpointInterval)
	return func(p repo.Progress) {
		now := r.Clock.Now()
		r.note(func(a *activity) {
			// A restore reads ahead even if it cannot write, so only its checkpoint proves progress.
			if p.Checkpoint > r.checkpoint || r.current.Kind == api.TaskBackup && p.Done > p.Resumed {
				a.failure = nil
			}
			a.progress, a.rate = p, int64(float64(p.Done-p.Resumed)/max(now.Sub(began).Seconds(), 0.001))
		})
		if r.checkpoint = max(r.checkpoint, p.Checkpoint); now >= nextCommit {
			nextCommit = now.Add(checkpointInterval)
			// Without this checkpoint, the next leader only repeats more work.
			_ = r.commit(ctx, func(_ *state, j *job) { j.Checkpoint = r.checkpoint })
		}
	}
}

// finish commits the end of the job. The argument cause is nil if the job has succeeded.
func (r *runner) finish(ctx context.Context, result outcome, cause error) error {
	last := r.activityOf(r.id)
	err := r.commit(ctx, func(s *state, j *job) {
		last.fill(&j.BackupJob)
		s.finish(j, r.Clock.Wall().UTC(), result, cause)
	})
	if j := r.current.BackupJob; err == nil {
		r.Event("backup.job-finished", fmt.Sprintf("%s: %s", title(j), cmp.Or(j.Result, j.Why, string(j.State))),
			map[string]any{"job": j.ID, "kind": j.Kind, "state": j.State, "repository": j.Repository, "volume": j.Volume})
	}
	return err
}

func (s *state) finish(j *job, now time.Time, result outcome, cause error) {
	s.trim()
	j.Ended, j.Remove = now, nil
	switch failed, ok := errors.AsType[permanent](cause); {
	case cause == nil:
		if j.State, j.Result = api.TaskDone, result.text; result.record != nil {
			result.record(s)
		}
	case ok:
		j.State, j.Why, j.Next = api.TaskFailed, failed.cause.Message, failed.cause.Next
		s.recordDamage(j.Repository, failed.damage)
	default:
		j.State = api.TaskStopped
	}
	if j.Kind == api.TaskBackup {
		s.afterBackup(j)
	}
}
