package job

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// The pause after a temporary error doubles within these limits.
const (
	minPause = 500 * time.Millisecond
	maxPause = 30 * time.Second
)

// Host is the control process of a Runner. localnode.Host implements it.
type Host interface {
	// Current waits until the local state includes every change acknowledged before the call.
	Current(ctx context.Context) error
	// Go runs f in a goroutine that the control process waits for at shutdown.
	Go(f func())
}

// Runner runs the jobs of one feature.
type Runner struct {
	name  string // what a job is called in the log
	host  Host
	clock env.Clock
	log   *zap.Logger

	mu      sync.Mutex
	runs    map[string]*Run // by Job.Key
	changed chan struct{}
}

// NewRunner returns a Runner without jobs. The argument name is what the log calls a job, such as
// "backup job".
func NewRunner(name string, host Host, clock env.Clock, log *zap.Logger) *Runner {
	return &Runner{name: name, host: host, clock: clock, log: log, runs: map[string]*Run{}, changed: make(chan struct{})}
}

// Sync starts the given jobs unless they are running, and cancels all others with ErrEnded. It does
// not block. A feature calls it from a leader task without a time limit, because the jobs run until
// term is canceled.
func (r *Runner) Sync(term context.Context, jobs []Job) {
	r.mu.Lock()
	defer r.mu.Unlock()
	listed := map[string]bool{}
	for _, j := range jobs {
		listed[j.ID] = true
		key := cmp.Or(j.Key, j.ID)
		if r.runs[key] == nil && term.Err() == nil {
			r.launchLocked(term, key, j)
		}
		if run := r.runs[key]; run != nil && run.id == j.ID && j.Stopping {
			run.cancel(ErrStopped)
		}
	}
	for _, run := range r.runs {
		if !listed[run.id] {
			run.cancel(ErrEnded)
		}
	}
}

func (r *Runner) launchLocked(term context.Context, key string, j Job) {
	ctx, cancel := context.WithCancelCause(term)
	run := &Run{runner: r, id: j.ID, key: key, cancel: cancel}
	r.runs[key] = run
	r.host.Go(func() {
		defer cancel(nil)
		run.perform(term, ctx, j.Work(run))
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.runs, key)
	})
}

// Status returns the status of the job with the given key, and reports whether this node is running
// that job.
func (r *Runner) Status(key string) (s Status, running bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if run := r.runs[key]; run != nil {
		return run.status, true
	}
	return Status{}, false
}

// Stalled returns a channel that is closed when a job next fails an attempt or begins to wait.
func (r *Runner) Stalled() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changed
}

// perform takes a job to its end, unless term is canceled first. A stop cancels only ctx, so that the
// end can still be recorded.
func (r *Run) perform(term, ctx context.Context, w Work) {
	err := r.Retry(term, func() error {
		// The state of a new leader may not yet show what its predecessor has done.
		if err := r.runner.host.Current(term); err != nil {
			return Temporary(err)
		}
		stopping, err := w.Load(term)
		if stopping {
			r.cancel(ErrStopped)
		}
		return Temporary(err)
	})
	if err != nil {
		return
	}
	cause := r.Retry(ctx, func() error { return w.Attempt(ctx) })
	if !errors.Is(cause, ErrEnded) {
		_ = r.Retry(term, func() error { return Temporary(w.Finish(term, cause)) }) // the next leader continues
	}
}

// Retry calls attempt until it succeeds, or returns a refusal or ErrEnded. Meanwhile, the job's status
// shows the last error. If ctx ends first, Retry returns its cause.
func (r *Run) Retry(ctx context.Context, attempt func() error) error {
	pause := retry.Backoff{First: minPause, Max: maxPause}
	for ctx.Err() == nil {
		switch err := attempt(); {
		case err == nil:
			r.Progressed()
			return nil
		case errors.Is(err, ErrEnded) || IsRefusal(err):
			return err
		case ctx.Err() == nil:
			if r.noteFailure(err) {
				pause.Reset()
			}
			_ = r.runner.clock.Sleep(ctx, pause.Next()) // the loop checks the context
		}
	}
	return context.Cause(ctx)
}
