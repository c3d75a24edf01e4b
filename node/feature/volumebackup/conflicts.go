package volumebackup

import (
	"context"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// maxParallel is the number of steps of one kind of job that use a repository at a time. It bounds the
// memory of their processes.
const maxParallel = 4

// reads reports whether a job only reads its backup and that backup's parents.
func (j *job) reads() bool { return j.Kind == api.TaskBackupRestore || j.Kind == api.TaskBackupVerify }

// mayShareVolume reports whether two jobs may use the backups of the same volume.
func mayShareVolume(a, b *job) bool {
	switch {
	case a.Subject != "" && b.Subject != "":
		return a.Subject == b.Subject
	case a.Subject != "":
		return repo.MayBelongTo(b.Backup, a.Subject)
	case b.Subject != "":
		return repo.MayBelongTo(a.Backup, b.Subject)
	}
	return true
}

// blocker returns a job that must finish before j may start, or nil. The backups and removals of one
// volume run in the order of their requests, so that no backup loses its parent. A job that reads waits
// only for a manual removal that has selected its backup (SAFETY §10.3). It never waits for a retention,
// which respects its marker or has already deleted the manifest.
func (s *state) blocker(j *job) *job {
	for _, other := range s.Jobs {
		switch {
		case other.ID == j.ID && !j.reads():
			return nil
		case other.State.Finished() || other.Repository != j.Repository || other.reads():
		case j.reads() && other.Scope == scopeExpired:
		case j.reads() && slices.Contains(other.Remove, j.Backup), !j.reads() && mayShareVolume(j, other):
			return other
		}
	}
	return nil
}

// readers returns the unfinished jobs that read from a repository, by the ID of their backup.
func (s *state) readers(repository string) map[string]*job {
	out := map[string]*job{}
	for _, j := range s.unfinished() {
		if j.Repository == repository && j.reads() {
			out[j.Backup] = j
		}
	}
	return out
}

// beginRemoval records that the job j removes the given backups, which include all their dependents.
// If another job reads one of them, beginRemoval records nothing and returns the ID of that job.
func (s *state) beginRemoval(j *job, ids []string) (reader string) {
	readers := s.readers(j.Repository)
	for _, id := range ids {
		if other := readers[id]; other != nil {
			return other.ID
		}
	}
	j.Remove = ids
	return ""
}

func mustFinishFirst(id string) string { return "job " + id + " must finish first" }

// slotKey identifies the jobs that share slots: those of one kind in a repository, or those of a schedule.
type slotKey struct {
	repository string
	kind       api.TaskKind
	schedule   string
}

// takeSlots waits until the job may run a step. A job has slots only during a step, so a job that is
// blocked, or that pauses after an error, delays no other job. The rate of a schedule applies to each of
// its backups, so they run one step at a time.
func (r *runner) takeSlots(ctx context.Context) (release func(), err error) {
	j, releaseSchedule := &r.current, func() {}
	if j.Policy.Schedule != "" && j.Limit > 0 {
		releaseSchedule, err = r.takeSlot(ctx, slotKey{schedule: j.Policy.Schedule, repository: j.Repository}, 1,
			"another backup is using the rate of schedule "+j.Policy.Schedule)
		if err != nil {
			return nil, err
		}
	}
	releaseRepository, err := r.takeSlot(ctx, slotKey{repository: j.Repository, kind: j.Kind}, maxParallel,
		fmt.Sprintf("%d other jobs of this kind are using repository %s", maxParallel, j.Repository))
	if err != nil {
		releaseSchedule()
		return nil, err
	}
	return func() {
		releaseRepository()
		releaseSchedule()
	}, nil
}

// takeSlot waits for one of the count slots with the given key, and meanwhile shows why as the reason.
func (r *runner) takeSlot(ctx context.Context, key slotKey, count int, why string) (release func(), err error) {
	r.mu.Lock()
	if r.slots[key] == nil {
		r.slots[key] = make(chan struct{}, count)
	}
	slots := r.slots[key]
	r.mu.Unlock()

	release = func() { <-slots }
	select {
	case slots <- struct{}{}:
		return release, nil
	default:
	}
	return release, r.run.Wait(why, func() error {
		select {
		case slots <- struct{}{}:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}
