package schedules

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
)

const (
	// requestTime limits one commit, or one request to a node.
	requestTime = 30 * time.Second
	// patience is how long a job waits for a node or a volume that is unavailable. A run that was
	// missed starts as soon as there is a leader, when most nodes and volumes are still starting.
	patience = time.Minute
)

// run is a job's access to one run. It implements corejob.Work. A stop ends the run's record at once,
// so the run's context is then canceled with corejob.ErrEnded.
type run struct {
	s        *scheduler
	schedule string
	id       string
	kind     string
	timeZone string
	params   json.RawMessage
	active   *corejob.Run
}

// commit applies change to the schedule's record, unless the run has ended.
func (r *run) commit(ctx context.Context, change func(*record) error) (*record, error) {
	rec, err := r.s.update(ctx, r.schedule, func(rec *record) error {
		if rec.Current != r.id {
			return corejob.ErrEnded
		}
		return change(rec)
	})
	if err != nil && api.AsError(err).Code == api.CodeNotFound {
		err = corejob.ErrEnded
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
	all, err := readAll(s.Host)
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
	s.blocked = blocked
	s.mu.Unlock()

	var runs []corejob.Job
	for name, rec := range all {
		if rec.Current != "" {
			runs = append(runs, corejob.Job{ID: rec.Current, Key: name, Work: func(active *corejob.Run) corejob.Work {
				return &run{s: s, schedule: name, id: rec.Current, kind: rec.Job, timeZone: rec.TimeZone, params: rec.Params,
					active: active}
			}})
		}
	}
	s.runner.Sync(termCtx, runs)
}

// Load implements corejob.Work.
func (r *run) Load(ctx context.Context) (stopping bool, err error) {
	_, err = r.commit(ctx, func(*record) error { return nil })
	return false, err
}

// Attempt implements corejob.Work.
func (r *run) Attempt(ctx context.Context) error {
	if j := r.s.jobs[r.kind]; j != nil {
		return j.run(ctx, r)
	}
	return unknownJob(r.kind)
}

// Finish implements corejob.Work.
func (r *run) Finish(ctx context.Context, cause error) error {
	s := r.s
	rec, err := r.commit(ctx, func(rec *record) error {
		if cause != nil {
			addItem(&rec.Runs[0], failedItem(s.Self().Node, httpapi.Error(cause)))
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
