package job

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// Status is what only the leader knows about a job.
type Status struct {
	Progress
	// Waiting is what the job is waiting for, or empty.
	Waiting string
	// Failure is the last temporary error, unless the job has made progress since. FailingSince is the
	// time of the first such error.
	Failure      *api.Error
	FailingSince time.Time
	// Failures counts all temporary errors on this leader.
	Failures int
}

// Progress describes how far a job is.
type Progress struct {
	Node string // does the work
	// Done and Size are bytes. Resumed is the part of Done that earlier attempts have completed.
	Done, Size, Resumed int64
	Rate                int64 // bytes per second
}

// Run is a job while this node is running it. Its methods are safe for concurrent use.
type Run struct {
	runner  *Runner
	id, key string
	cancel  context.CancelCauseFunc
	status  Status // guarded by runner.mu
}

// Status returns the status of the job.
func (r *Run) Status() Status {
	r.runner.mu.Lock()
	defer r.runner.mu.Unlock()
	return r.status
}

// Report lets change update the job's progress.
func (r *Run) Report(change func(*Progress)) {
	r.runner.mu.Lock()
	defer r.runner.mu.Unlock()
	change(&r.status.Progress)
}

// Progressed records that the job has overcome its last error. The pause after the next error is then
// the shortest again.
func (r *Run) Progressed() {
	r.runner.mu.Lock()
	defer r.runner.mu.Unlock()
	r.status.Failure = nil
}

// Wait calls wait, and meanwhile shows why as the reason for which the job makes no progress.
func (r *Run) Wait(why string, wait func() error) error {
	r.stall(func(s *Status) { s.Waiting = why })
	err := wait()
	r.runner.mu.Lock()
	defer r.runner.mu.Unlock()
	r.status.Waiting = ""
	return err
}

// noteFailure records a temporary error, and reports whether it is the first since the job has made
// progress.
func (r *Run) noteFailure(err error) (first bool) {
	r.runner.log.Warn(r.runner.name+" interrupted; retrying", zap.String("job", r.key), zap.Error(err))
	r.stall(func(s *Status) {
		first = s.Failure == nil
		if first {
			s.FailingSince = r.runner.clock.Wall()
		}
		s.Failure = httpapi.Error(err)
		s.Failures++
	})
	return first
}

// stall changes the status, and wakes the receivers of Runner.Stalled.
func (r *Run) stall(change func(*Status)) {
	r.runner.mu.Lock()
	defer r.runner.mu.Unlock()
	change(&r.status)
	close(r.runner.changed)
	r.runner.changed = make(chan struct{})
}
