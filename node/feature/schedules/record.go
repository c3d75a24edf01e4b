package schedules

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
)

const (
	// maxSchedules bounds the work of the leader, which checks every schedule once a second.
	maxSchedules = 1000
	// maxSharedSchedules applies instead while every checkpoint writes all schedules to the Raft log.
	maxSharedSchedules = 32
)

// These limits bound the size of one schedule in the cluster state.
const (
	maxRuns   = 10
	maxItems  = 50
	maxDetail = 512 // bytes
)

// Definition is the part of a schedule's record that a user has chosen.
type Definition struct {
	Job      string          `json:"job"`
	Params   json.RawMessage `json:"params"`
	When     string          `json:"when"`
	TimeZone string          `json:"time_zone"`
	// AsCron is set if When has its meaning in cron, and release 0.3.0 would give it another.
	AsCron bool `json:"as_cron,omitempty"`
}

// Request returns the request that adds the schedule. Its volumes are given by the UUIDs of their identities.
func (d Definition) Request(name string) (api.ScheduleCreate, error) {
	q := api.ScheduleCreate{Name: name, When: d.expression(), TimeZone: d.TimeZone}
	text, err := json.Marshal(map[string]json.RawMessage{d.Job: d.Params})
	if err == nil {
		err = json.Unmarshal(text, &q.ScheduleJob)
	}
	if err == nil && q.ScheduleJob == (api.ScheduleJob{}) {
		err = errors.New("this release has no such job")
	}
	return q, err
}

// record is a schedule in the cluster state.
type record struct {
	Definition
	// Series is set if the schedule must not expire the snapshots of earlier schedules with its name. It
	// is a tag in the ID of each run.
	Series string `json:"series,omitempty"`

	// Next is the time at which the next run is due, and Planned is when Next was computed.
	Next    time.Time `json:"next"`
	Planned time.Time `json:"planned"`
	// Runs has the most recent runs, newest first.
	Runs []api.ScheduleRun `json:"runs,omitempty"`
	// Current identifies Runs[0] while it is in progress. The number of a run is not enough, because
	// numbers are repeated after a restore, or when a schedule is removed and added again.
	Current string `json:"current,omitempty"`
	// Progress is the job's checkpoint of the current run.
	Progress json.RawMessage `json:"progress,omitempty"`
	// Failure is the last completed run, with its worst item, if that run failed.
	Failure *api.ScheduleRun `json:"failure,omitempty"`
}

// plan sets the next run to the first scheduled time after now. However many runs were missed, only
// the one that is starting makes up for them.
func (r *record) plan(now time.Time) error {
	times, err := parseWhen(r.expression(), r.TimeZone)
	if err != nil {
		return err
	}
	next := times(now)
	if next.IsZero() {
		return fmt.Errorf("the schedule %q matches no date", r.When)
	}
	r.Next, r.Planned = next.UTC(), now.UTC()
	return nil
}

// due reports whether a scheduled run must start now.
func (r *record) due(now time.Time) bool { return r.Current == "" && !now.Before(r.Next) }

// plannedInTheFuture reports whether Next was computed from a clock that was far ahead, so that runs
// would be left out. A smaller difference is tolerated, because planning again could repeat a run.
func (r *record) plannedInTheFuture(now time.Time) bool { return r.Planned.Sub(now) > time.Hour }

// start begins a run. A run that starts before the next one is due does not move that one.
func (r *record) start(now time.Time) error {
	run := api.ScheduleRun{Number: 1, State: api.RunRunning, Began: now.UTC()}
	if r.due(now) {
		run.Due = r.Next
		if err := r.plan(now); err != nil {
			return err
		}
	}
	if len(r.Runs) > 0 {
		run.Number = r.Runs[0].Number + 1
	}
	r.Runs = slices.Insert(r.Runs[:min(len(r.Runs), maxRuns-1)], 0, run)
	if len(r.Runs) > 2 {
		r.Runs[2].Items = nil
	}
	r.Current = uuid.NewString() + r.Series
	return nil
}

// finish ends the current run. A stopped run neither raises nor clears a failure.
func (r *record) finish(now time.Time, stopped bool) {
	run := &r.Runs[0]
	run.Ended, r.Current, r.Progress = now.UTC(), "", nil
	switch {
	case stopped:
		run.State = api.RunStopped
	case run.Failed > 0:
		run.State = api.RunFailed
		failure := *run
		failure.Items = failure.Items[:1]
		r.Failure = &failure
	default:
		run.State, r.Failure = api.RunOK, nil
	}
}

// itemOrder lists the results of items, the worst first.
var itemOrder = []api.RunState{api.RunFailed, api.RunDamaged, api.RunSkipped, api.RunOK}

// addItem counts the result for one volume or node, and lists it if it is among the worst.
func addItem(run *api.ScheduleRun, item api.RunItem) {
	switch item.State {
	case api.RunFailed:
		run.Failed++
	case api.RunSkipped:
		run.Skipped++
	case api.RunDamaged:
		run.Damaged++
		run.Done++
	default:
		run.Done++
	}
	run.Total = max(run.Total, run.Done+run.Skipped+run.Failed)
	if len(item.Detail) > maxDetail {
		item.Detail = strings.ToValidUTF8(item.Detail[:maxDetail], "") + "…"
	}
	run.Items = append(run.Items, item)
	slices.SortFunc(run.Items, func(a, b api.RunItem) int {
		return cmp.Or(slices.Index(itemOrder, a.State)-slices.Index(itemOrder, b.State), strings.Compare(a.Name, b.Name))
	})
	run.Items = run.Items[:min(len(run.Items), maxItems)]
}

// failedItem returns the result for a volume or node on which the job failed.
func failedItem(name string, err error) api.RunItem {
	e := api.AsError(err)
	return api.RunItem{Name: name, State: api.RunFailed, Detail: e.Message, Next: e.Next}
}

func notFound(name string) error {
	return api.Errorf(api.CodeNotFound, "clusteradm schedule list", "schedule %q not found", name)
}

// update commits the changes that change makes to a schedule, and returns the new record.
func (s *scheduler) update(ctx context.Context, name string, change func(*record) error) (*record, error) {
	return s.replace(ctx, name, func(rec *record) (*record, error) {
		if rec == nil {
			return nil, notFound(name)
		}
		return rec, change(rec)
	})
}
