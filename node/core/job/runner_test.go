package job

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

var (
	errDisk    = errors.New("input/output error")
	errRefused = api.Errorf(api.CodeRefused, "", "no")
)

type fakeHost struct{}

func (fakeHost) Current(context.Context) error { return nil }
func (fakeHost) Go(f func())                   { go f() }

// fakeWork is a job whose attempts return what the test sends.
type fakeWork struct {
	results  chan error
	loadErr  error
	stopping bool

	mu           sync.Mutex
	run          *Run
	attempts     []time.Time
	canceled     error   // the cause that ended the last attempt
	finishErrors []error // for the next calls of Finish
	ends         []error // the causes that were recorded
}

func newWork() *fakeWork { return &fakeWork{results: make(chan error, 100)} }

func (w *fakeWork) job(id string) Job {
	return Job{ID: id, Work: func(r *Run) Work {
		w.run = r
		return w
	}}
}

func (w *fakeWork) Load(context.Context) (bool, error) { return w.stopping, w.loadErr }

func (w *fakeWork) Attempt(ctx context.Context) error {
	w.mu.Lock()
	w.attempts = append(w.attempts, time.Now())
	w.mu.Unlock()
	select {
	case err := <-w.results:
		return err
	case <-ctx.Done():
		w.canceled = context.Cause(ctx)
		return ctx.Err()
	}
}

func (w *fakeWork) Finish(ctx context.Context, cause error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.finishErrors) > 0 {
		err := w.finishErrors[0]
		w.finishErrors = w.finishErrors[1:]
		return err
	}
	if ctx.Err() == nil {
		w.ends = append(w.ends, cause)
	}
	return ctx.Err()
}

// want checks the attempts and the recorded ends once the runner is idle.
func (w *fakeWork) want(t *testing.T, attempts int, ends ...error) {
	t.Helper()
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.attempts) != attempts || !slices.EqualFunc(w.ends, ends, errors.Is) {
		t.Fatalf("%d attempts and the ends %v, want %d and %v", len(w.attempts), w.ends, attempts, ends)
	}
}

func withRunner(t *testing.T, f func(*testing.T, *Runner)) {
	synctest.Test(t, func(t *testing.T) { f(t, NewRunner("job", fakeHost{}, env.Real{}, zap.NewNop())) })
}

func TestIsRefusal(t *testing.T) {
	for _, err := range []error{errRefused, fmt.Errorf("wrapped: %w", errRefused), &fsm.Error{Kind: fsm.KindNotFound},
		api.Errorf(api.CodeDenied, "", "")} {
		if !IsRefusal(err) || IsRefusal(Temporary(err)) {
			t.Errorf("%v must be a refusal unless it is marked", err)
		}
	}
	for _, err := range []error{nil, errDisk, context.DeadlineExceeded, &fsm.Error{Kind: fsm.KindNoQuorum},
		api.Errorf(api.CodeConflict, "", ""), api.Errorf(api.CodeUnreachable, "", "")} {
		if IsRefusal(err) {
			t.Errorf("%v counts as a refusal", err)
		}
	}
}

func TestTemporaryErrorsAreRetriedWithBackoff(t *testing.T) {
	withRunner(t, func(t *testing.T, r *Runner) {
		w, began, stalled := newWork(), time.Now(), r.Stalled()
		for range 8 {
			w.results <- errDisk
		}
		r.Sync(t.Context(), []Job{w.job("a")})
		<-stalled
		time.Sleep(time.Hour)
		w.want(t, 9)
		if s, _ := r.Status("a"); s.Failures != 8 || s.Failure.Message != errDisk.Error() || !s.FailingSince.Equal(began) {
			t.Errorf("status: %+v", s)
		}
		for i, seconds := range []float64{0.5, 1, 2, 4, 8, 16, 30, 30} {
			if pause := w.attempts[i+1].Sub(w.attempts[i]); pause.Seconds() != seconds {
				t.Errorf("pause %d is %v, want %v seconds", i, pause, seconds)
			}
		}

		w.run.Progressed()
		w.results <- errDisk
		w.results <- nil
		time.Sleep(minPause)
		w.want(t, 10, nil)
		if _, running := r.Status("a"); running {
			t.Error("the job is still running")
		}
	})
}

func TestRefusalEndsTheJobEvenIfItsEndCannotBeRecordedAtOnce(t *testing.T) {
	withRunner(t, func(t *testing.T, r *Runner) {
		w := newWork()
		w.finishErrors = []error{errDisk, errRefused}
		w.results <- errRefused
		r.Sync(t.Context(), []Job{w.job("a")})
		time.Sleep(time.Hour)
		w.want(t, 1, errRefused)
	})
}

func TestJobsDoNotWaitForEachOther(t *testing.T) {
	withRunner(t, func(t *testing.T, r *Runner) {
		hung, failing, quick := newWork(), newWork(), newWork()
		failing.results <- errDisk
		quick.results <- nil
		r.Sync(t.Context(), []Job{hung.job("a"), failing.job("b"), quick.job("c")})
		quick.want(t, 1, nil)
		r.Sync(t.Context(), []Job{hung.job("a"), failing.job("b")})
		hung.want(t, 1)
	})
}

func TestStop(t *testing.T) {
	withRunner(t, func(t *testing.T, r *Runner) {
		working, pausing, inherited := newWork(), newWork(), newWork()
		pausing.results <- errDisk
		inherited.stopping = true // only the current state shows the request
		jobs := []Job{working.job("a"), pausing.job("b"), inherited.job("c")}
		r.Sync(t.Context(), jobs)
		inherited.want(t, 0, ErrStopped)
		jobs[0].Stopping, jobs[1].Stopping = true, true
		r.Sync(t.Context(), jobs[:2])
		working.want(t, 1, ErrStopped)
		pausing.want(t, 1, ErrStopped)
	})
}

func TestFormerLeaderRecordsNothing(t *testing.T) {
	withRunner(t, func(t *testing.T, r *Runner) {
		w := newWork()
		term, endTerm := context.WithCancel(t.Context())
		r.Sync(term, []Job{w.job("a")})
		w.want(t, 1)
		endTerm()
		w.want(t, 1)
		r.Sync(term, []Job{w.job("a")})
		w.want(t, 1)
		w.results <- nil
		r.Sync(t.Context(), []Job{w.job("a")})
		w.want(t, 2, nil)
	})
}

func TestJobThatAnotherLeaderFinishedIsNotRepeated(t *testing.T) {
	withRunner(t, func(t *testing.T, r *Runner) {
		w := newWork()
		w.loadErr = ErrEnded
		r.Sync(t.Context(), []Job{w.job("a")})
		w.want(t, 0)
		if _, running := r.Status("a"); running {
			t.Error("the job is still running")
		}
	})
}

func TestJobsWithOneKeyDoNotOverlap(t *testing.T) {
	withRunner(t, func(t *testing.T, r *Runner) {
		old, next := newWork(), newWork()
		first, second := old.job("1"), next.job("2")
		first.Key, second.Key = "nightly", "nightly"
		r.Sync(t.Context(), []Job{first})
		old.want(t, 1)
		r.Sync(t.Context(), []Job{second})
		next.want(t, 0)
		old.want(t, 1)
		if !errors.Is(old.canceled, ErrEnded) {
			t.Errorf("the unlisted job was canceled with %v", old.canceled)
		}
		r.Sync(t.Context(), []Job{second})
		next.want(t, 1)
	})
}
