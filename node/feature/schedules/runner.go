package schedules

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
)

const (
	// requestTime limits one commit, or one request to a node.
	requestTime = 30 * time.Second
	// patience is how long a job waits for a node or a volume that is unavailable. A run that was
	// missed starts as soon as there is a leader, when most nodes and volumes are still starting.
	patience = time.Minute
)

// errStopped is the cause with which a run's context is canceled after a user has stopped the run or
// removed its schedule.
var errStopped = errors.New("the run was stopped")

// activeRun is a run that this node is performing.
type activeRun struct {
	id     string
	cancel context.CancelCauseFunc
}

// run is a job's access to one run.
type run struct {
	s        *scheduler
	schedule string
	id       string
	params   json.RawMessage
}

// commit applies change to the schedule's record, unless the run has ended.
func (r *run) commit(ctx context.Context, change func(*record) error) (*record, error) {
	rec, err := r.s.update(ctx, r.schedule, func(rec *record) error {
		if rec.Current != r.id {
			return errStopped
		}
		return change(rec)
	})
	if err != nil && api.AsError(err).Code == api.CodeNotFound {
		err = errStopped
	}
	return rec, err
}

// checkpoint commits the changes that change makes to a job's progress and to the run's results. It
// may call change more than once.
func checkpoint[P any](ctx context.Context, r *run, change func(progress *P, result *api.ScheduleRun)) error {
	_, err := r.commit(ctx, func(rec *record) (err error) {
		var progress P
		if len(rec.Progress) > 0 {
			if err := json.Unmarshal(rec.Progress, &progress); err != nil {
				return fmt.Errorf("read the progress of schedule %s: %w", r.schedule, err)
			}
		}
		change(&progress, &rec.Runs[0])
		rec.Progress, err = json.Marshal(progress)
		return err
	})
	return err
}

// tick starts the runs that are due, and makes this node perform exactly the runs that are in
// progress. The runs continue until termCtx is canceled.
func (s *scheduler) tick(termCtx context.Context) {
	all, err := stored.Get(s.Host)
	if err != nil {
		return // status reports the error
	}
	now, blocked := s.Clock.Wall(), map[string]string{}
	for name, rec := range all {
		if !rec.due(now) && !rec.plannedInTheFuture(now) {
			continue
		}
		changed, err := s.update(termCtx, name, func(rec *record) error {
			switch {
			case rec.plannedInTheFuture(now):
				return rec.plan(now)
			case rec.due(now):
				return rec.start(now)
			}
			return nil
		})
		if err == nil {
			all[name] = changed
		} else if termCtx.Err() == nil {
			blocked[name] = err.Error()
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.blocked = blocked
	for name, a := range s.active {
		if rec := all[name]; rec == nil || rec.Current != a.id {
			a.cancel(errStopped)
		}
	}
	for name, rec := range all {
		// A new run also waits until the goroutine of a stopped run has returned.
		if rec.Current != "" && s.active[name] == nil && termCtx.Err() == nil {
			s.launchLocked(termCtx, &run{s: s, schedule: name, id: rec.Current, params: rec.Params}, rec.Job)
		}
	}
}

func (s *scheduler) launchLocked(termCtx context.Context, r *run, kind string) {
	ctx, cancel := context.WithCancelCause(termCtx)
	s.active[r.schedule] = &activeRun{id: r.id, cancel: cancel}
	s.Go(func() {
		if err := s.perform(ctx, r, kind); err != nil && ctx.Err() == nil && !errors.Is(err, errStopped) {
			s.Log.Warn("scheduled run interrupted; retrying", zap.String("schedule", r.schedule), zap.Error(err))
			_ = s.Clock.Sleep(ctx, 5*time.Second) // the pause may be cut short
		}
		cancel(nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.active, r.schedule)
	})
}

// perform runs a job to its end, and commits the result.
func (s *scheduler) perform(ctx context.Context, r *run, kind string) error {
	// The state of a new leader may not yet show that its predecessor has finished the run.
	if err := s.Current(ctx); err != nil {
		return err
	}
	if _, err := r.commit(ctx, func(*record) error { return nil }); err != nil {
		return err
	}
	j := s.jobs[kind]
	if j != nil {
		if err := j.run(ctx, r); err != nil {
			return err
		}
	}
	rec, err := r.commit(ctx, func(rec *record) error {
		if j == nil {
			addItem(&rec.Runs[0], failedItem(s.Self().Node, unknownJob(kind)))
		}
		rec.finish(s.Clock.Wall(), false)
		return nil
	})
	if err != nil {
		return err
	}
	result := rec.Runs[0]
	s.Event("schedule.finished", fmt.Sprintf("run %d of schedule %s finished: %d done, %d skipped, %d failed",
		result.Number, r.schedule, result.Done, result.Skipped, result.Failed),
		map[string]any{"schedule": r.schedule, "run": result.Number, "state": result.State})
	return nil
}

func unknownJob(kind string) error {
	return api.Errorf(api.CodeRefused, "upgrade clusterd on every node", "this version of clusterd has no job %q", kind)
}
