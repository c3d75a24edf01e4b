package volumebackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

const (
	// checkpointInterval is how often a checkpoint is written to the Raft log.
	checkpointInterval = 30 * time.Second
	// minRefusals is how often a repository must refuse a job before the job fails, so that a stray
	// response does not end it. The job also gets one attempt for each node, because only one node
	// may be missing the permission.
	minRefusals = 3
	// minRefusalTime is how long the refusals must last, so that a job outlasts the update of a bucket's
	// policy or the reload of an export.
	minRefusalTime = 10 * time.Second
)

// runner is the work of one job on the leader. It implements corejob.Work.
type runner struct {
	*Backups
	id  string
	run *corejob.Run

	current    job             // as it was last committed
	checkpoint int64           // may be ahead of current.Checkpoint
	loss       *api.BackupLoss // belongs to checkpoint
	refusals   int             // counts the steps that the repository has refused since the last progress
	refusedAt  env.Boot        // is the time of the first of those refusals
	result     outcome         // of the last attempt
	whyFull    string          // is the result of checkTracking; a new leader does not know it
	verified   string          // is the backup whose whole chain the job has read
	location   string          // is where the repository was in the last step
	removal    removalProgress
}

func fillProgress(doc *api.BackupJob, p corejob.Progress) {
	doc.Node, doc.Done, doc.Size, doc.Resumed, doc.Rate = p.Node, p.Done, p.Size, p.Resumed, p.Rate
}

// outcome is the result of a successful job.
type outcome struct {
	text   string
	record func(*state) // commits the job's effects together with its end; may be nil
}

// tick runs the jobs that no other job blocks. They continue until termCtx is canceled.
func (b *Backups) tick(termCtx context.Context) {
	s, _ := b.state() // problems reports the error
	var jobs []corejob.Job
	for _, j := range s.unfinished() {
		if _, running := b.jobs.Status(j.ID); running || j.Stopping || s.blocker(j) == nil {
			jobs = append(jobs, corejob.Job{ID: j.ID, Stopping: j.Stopping,
				Work: func(run *corejob.Run) corejob.Work { return &runner{Backups: b, id: j.ID, run: run} }})
		}
	}
	b.jobs.Sync(termCtx, jobs)
}

// Load implements corejob.Work.
func (r *runner) Load(ctx context.Context) (stopping bool, err error) {
	err = r.commit(ctx, func(*state, *job) {})
	r.checkpoint, r.loss = r.current.Checkpoint, r.current.Loss
	return r.current.Stopping, err
}

// Attempt implements corejob.Work.
func (r *runner) Attempt(ctx context.Context) (err error) {
	switch r.current.Kind {
	case api.TaskBackup:
		r.result, err = r.runBackup(ctx)
	case api.TaskBackupVerify:
		r.result, err = r.runVerify(ctx)
	case api.TaskBackupRestore:
		r.result, err = r.runRestore(ctx)
	case api.TaskBackupRemove:
		if j := &r.current; j.Scope == scopeExpired && r.HoldsBackups != nil && r.HoldsBackups(j.Policy.Schedule, j.Subject) {
			r.result = outcome{text: "deleted no backup, because the volume that has taken the place of " + j.Volume + " has no schedule"}
			return nil
		}
		r.result, err = r.runRemove(ctx)
	default:
		err = failure("upgrade clusterd on every node", "this version of clusterd has no job %q", r.current.Kind)
	}
	return err
}

// commit applies change to the job's record, unless the job has finished.
func (r *runner) commit(ctx context.Context, change func(*state, *job)) error {
	var j *job
	err := r.update(ctx, func(s *state) error {
		j = s.job(r.id)
		if j == nil || j.State.Finished() {
			return corejob.ErrEnded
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
	release, err := r.takeSlots(ctx)
	if err != nil {
		return stepStatus{}, err
	}
	defer release()
	where, err := r.unseal(ctx, r.current.Repository)
	if err != nil {
		return stepStatus{}, err
	}
	nodes, err := r.onlineNodes(ctx, where)
	if err != nil {
		return stepStatus{}, err
	}
	r.location = where.Location
	// Each failed attempt selects another node.
	first := max(0, slices.IndexFunc(nodes, func(node string) bool { return slices.Contains(preferred, node) }))
	node := nodes[(first+r.run.Status().Failures)%len(nodes)]
	r.run.Report(func(p *corejob.Progress) { p.Node = node })
	s.Rate, s.Checkpoint, s.markers = r.current.Limit, r.checkpoint, r.markersFor(s.Kind)
	result, err := r.runStep(ctx, node, r.id, where, s, r.observer(ctx))
	r.recordHeader(ctx, result.Header)
	if err == nil && s.Kind == stepVerify && !s.Alone {
		r.verified = s.Backup
	}
	if result.Refused && r.noteRefusal(len(nodes)) {
		return result, failure("make sure that "+where.Location+" has free space and permits this access, "+
			"then repeat the command", "%v", err)
	}
	return result, err
}

// noteRefusal counts a step that the repository has refused, and reports whether the job must fail. A job
// that reads never must, because it would lose its progress, and no backup waits for it.
func (r *runner) noteRefusal(nodes int) (final bool) {
	now := r.Clock.Now()
	if r.refusals == 0 {
		r.refusedAt = now
	}
	r.refusals++
	return !r.current.reads() && r.refusals >= max(minRefusals, nodes) && now.Sub(r.refusedAt) >= minRefusalTime
}

// observer returns the function that records the progress of a step that starts now.
func (r *runner) observer(ctx context.Context) func(repo.Progress) {
	began := r.Clock.Now()
	nextCommit := began.Add(checkpointInterval)
	return func(p repo.Progress) {
		now := r.Clock.Now()
		// A restore reads ahead even if it cannot write, so only its checkpoint proves progress.
		if p.Checkpoint > r.checkpoint || r.current.Kind == api.TaskBackup && p.Done > p.Resumed {
			r.run.Progressed()
			r.refusals = 0
		}
		r.run.Report(func(shown *corejob.Progress) {
			shown.Done, shown.Size, shown.Resumed = p.Done, p.Size, p.Resumed
			shown.Rate = int64(float64(p.Done-p.Resumed) / max(now.Sub(began).Seconds(), 0.001))
		})
		if p.Checkpoint > r.checkpoint {
			r.checkpoint, r.loss = p.Checkpoint, p.Loss
		}
		if now >= nextCommit {
			nextCommit = now.Add(checkpointInterval)
			// Without this checkpoint, the next leader only repeats more work.
			_ = r.commit(ctx, func(_ *state, j *job) { j.Checkpoint, j.Loss = r.checkpoint, r.loss })
		}
	}
}

// Finish implements corejob.Work.
func (r *runner) Finish(ctx context.Context, cause error) error {
	if cause != nil && r.current.Kind == api.TaskBackupRestore {
		recorded, err := r.finishRestore(ctx, cause)
		if err != nil {
			return err
		}
		cause = recorded
	}
	last := r.run.Status().Progress
	protect := r.protectionChange(cause)
	err := r.commit(ctx, func(s *state, j *job) {
		fillProgress(&j.BackupJob, last)
		protect(s, j)
		if !r.removal.complete {
			s.trackSelected(j)
		}
		s.finish(j, r.Clock.Wall().UTC(), r.result, cause)
		s.trackAbandoned(j)
		s.trackInterrupted(j, r.removal.interrupted)
		if r.location != "" && r.hasMoved(j.Repository, r.location) { // the new location may not have the job's result
			s.reviewRepository(j.Repository)
		}
	})
	if err == nil {
		j := r.current.BackupJob
		r.Event("backup.job-finished", fmt.Sprintf("%s: %s", title(j), cmp.Or(j.Result, j.Why, string(j.State))),
			map[string]any{"job": j.ID, "kind": j.Kind, "state": j.State, "repository": j.Repository, "volume": j.Volume})
	}
	return err
}

func (s *state) finish(j *job, now time.Time, result outcome, cause error) {
	s.trim()
	j.Ended, j.Remove = now, nil
	switch {
	case cause == nil:
		j.State, j.Result = api.TaskDone, result.text
		if result.record != nil {
			result.record(s)
		}
	case errors.Is(cause, corejob.ErrStopped):
		j.State = api.TaskStopped
	default:
		e := httpapi.Error(cause)
		j.State, j.Why, j.Next = api.TaskFailed, e.Message, e.Next
		if found, ok := errors.AsType[damageError](cause); ok {
			s.recordDamage(j.Repository, found.damage)
		}
	}
	if j.Kind == api.TaskBackup {
		s.afterBackup(j)
	}
}
