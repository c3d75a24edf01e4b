package volumebackup

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// minRate keeps the time for one part well below hangTime.
const minRate = 64 << 10

// CheckRate returns an error unless rate is a valid limit in bytes per second.
func CheckRate(rate int64) error {
	if rate != 0 && rate < minRate {
		return api.Errorf(api.CodeUsage, "", "invalid rate %d: must be at least 64K bytes per second, or 0 for no limit", rate)
	}
	return nil
}

// newJob returns a job whose ID is the same for every repetition of a request on the same objects.
func (b *Backups) newJob(kind api.TaskKind, repository string, o api.BackupOptions, objects ...string) *job {
	request := fmt.Appendf(nil, "%q %q %q %q", kind, repository, objects, cmp.Or(o.RequestID, uuid.NewString()))
	id := uuid.NewSHA1(uuid.Nil, request)
	return &job{Limit: o.Rate, BackupJob: api.BackupJob{ID: fmt.Sprintf("%x", id[:6]), Kind: kind, State: api.TaskRunning,
		Repository: repository, Began: b.Clock.Wall().UTC()}}
}

// CleanupID returns the ID of the job that follows a backup job. It removes the expired backups of a
// schedule, or what a failed backup has written.
func CleanupID(jobID string) string { return jobID + "-cleanup" }

// admit returns an error if a job cannot be added.
func (s *state) admit(j *job) error {
	sameSchedule := func(other *job) bool {
		return other.Policy.Schedule == j.Policy.Schedule && other.Repository == j.Repository
	}
	switch unfinished, limits := s.unfinished(), s.limits(); {
	case s.job(j.ID) != nil:
	case j.Policy.Schedule != "" && len(unfinished) >= limits.shared && slices.ContainsFunc(unfinished, sameSchedule):
		return api.Errorf(api.CodeConflict, "clusteradm backup job list", "the cluster has %d unfinished backup jobs", len(unfinished))
	case len(unfinished) >= limits.unfinished:
		return api.Errorf(api.CodeRefused, "clusteradm backup job list",
			"the cluster has reached its limit of %d unfinished backup jobs", limits.unfinished)
	}
	return CheckRate(j.Limit)
}

// enqueue adds a job, unless it exists.
func (b *Backups) enqueue(ctx context.Context, j *job) (api.BackupJob, error) {
	b.configuring.RLock()
	defer b.configuring.RUnlock()
	if _, err := b.repository(j.Repository); err != nil {
		return api.BackupJob{}, err
	}
	err := b.update(ctx, func(s *state) error {
		err := s.admit(j)
		if s.job(j.ID) == nil {
			s.Jobs = append(s.Jobs, j)
		}
		return err
	})
	if err != nil {
		return api.BackupJob{}, err
	}
	return b.Job(j.ID)
}

// Job returns a job. Only the leader knows its progress.
func (b *Backups) Job(id string) (api.BackupJob, error) {
	s, err := b.state()
	if err != nil {
		return api.BackupJob{}, err
	}
	if j := s.job(id); j != nil {
		return b.describe(s, j), nil
	}
	return api.BackupJob{}, api.Errorf(api.CodeNotFound, "clusteradm backup job list", "backup job %.80q not found", id)
}

// Await waits until a job has finished, and returns the job. It calls waiting, which may be nil,
// whenever it finds that the job makes no progress. It works only on the leader.
func (b *Backups) Await(ctx context.Context, id string, waiting func()) (api.BackupJob, error) {
	for {
		_, _, applied := b.Cluster().Changed()
		stalled := b.jobs.Stalled()
		j, err := b.Job(id)
		if err != nil || j.State.Finished() {
			return j, err
		}
		if j.State == api.TaskWaiting && waiting != nil {
			waiting()
		}
		select {
		case <-applied:
		case <-stalled:
		case <-ctx.Done():
			return j, ctx.Err()
		}
	}
}

// Stop requests that a job stops. It has no effect on a job that has finished.
func (b *Backups) Stop(ctx context.Context, id string) (api.BackupJob, error) {
	err := b.update(ctx, func(s *state) error {
		if j := s.job(id); j != nil && !j.State.Finished() {
			j.Stopping = true
		}
		return nil
	})
	if err != nil {
		return api.BackupJob{}, err
	}
	return b.Job(id)
}

func (b *Backups) listJobs(status.View) (out []api.BackupJob) {
	s, _ := b.state() // problems reports the error
	for _, j := range s.Jobs {
		out = append(out, b.describe(s, j))
	}
	return out
}

func (b *Backups) describe(s *state, j *job) api.BackupJob {
	doc := j.BackupJob
	if doc.State.Finished() {
		return doc
	}
	a, running := b.jobs.Status(j.ID)
	fillProgress(&doc, a.Progress)
	_, leading := b.Leader()
	switch other := s.blocker(j); {
	case !leading:
		doc.State = api.TaskUnknown
	case other != nil && !running:
		doc.State, doc.Why = api.TaskWaiting, mustFinishFirst(other.ID)
	case a.Waiting != "":
		doc.State, doc.Why, doc.Rate = api.TaskWaiting, a.Waiting, 0
	case a.Failure != nil:
		doc.State, doc.Why, doc.Next, doc.Rate = api.TaskWaiting, a.Failure.Message, a.Failure.Next, 0
	}
	return doc
}
