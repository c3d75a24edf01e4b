package schedules

import (
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// gatedJob is a job that runs until the test sends its result.
type gatedJob struct {
	results        chan api.RunState
	begun, running atomic.Int32 // begun counts the runs that found no checkpoint
}

func (*gatedJob) role() api.Role                 { return api.RoleAdmin }
func (*gatedJob) requested(api.ScheduleJob) bool { return true }

func (*gatedJob) prepare(context.Context, api.ScheduleJob) (any, string, error) { return 0, "", nil }

func (*gatedJob) describe(json.RawMessage) (api.ScheduleJob, error) { return api.ScheduleJob{}, nil }

func (j *gatedJob) run(ctx context.Context, r *run) error {
	resumed := false
	if err := checkpoint(ctx, r, func(p *bool, _ *api.ScheduleRun) { resumed, *p = *p, true }); err != nil {
		return err
	}
	if !resumed {
		j.begun.Add(1)
	}
	j.running.Add(1)
	defer j.running.Add(-1)
	select {
	case state := <-j.results:
		return checkpoint(ctx, r, func(_ *bool, run *api.ScheduleRun) { addItem(run, api.RunItem{Name: "x", State: state}) })
	case <-ctx.Done():
		return ctx.Err()
	}
}

var admin = api.Principal{Role: api.RoleAdmin}

// rig is a leader with a real Raft log, a manual clock at noon, and the daily schedule "s".
type rig struct {
	*scheduler
	t       *testing.T
	clock   *env.Manual
	job     *gatedJob
	term    context.Context
	endTerm context.CancelFunc
}

func newRig(t *testing.T) *rig {
	t.Parallel()
	h := localnodetest.Lead(t, t.TempDir(), env.Real{})
	localnodetest.Populate(t, h.Raft)
	localnodetest.Must(t, h.Raft, members.ReportFormat{Node: "n1", Format: machines.Format})
	localnodetest.Must(t, h.Raft, settings.Activate{Format: machines.Format})
	r := &rig{t: t, clock: env.NewManual(env.Boot(12 * time.Hour)), job: &gatedJob{results: make(chan api.RunState, 1)}}
	base := h.Base()
	base.Clock = r.clock
	r.scheduler = newScheduler(base, map[string]job{"gated": r.job})
	r.term, r.endTerm = context.WithCancel(t.Context())
	r.must(r.add(t.Context(), admin, api.ScheduleCreate{Name: "s", When: "daily"}))
	return r
}

func (r *rig) must(_ any, err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) record() *record {
	rec, err := read(r.Host, "s")
	r.must(nil, err)
	return rec
}

// await runs the leader task until the condition holds.
func (r *rig) await(what string, ok func() bool) {
	r.t.Helper()
	testwait.Until(r.t, what, time.Minute, func() (bool, string) {
		r.tick(r.term)
		return ok(), fmt.Sprintf("%+v", r.record())
	})
}

func (r *rig) awaitRunning(n int32) {
	r.t.Helper()
	r.await(fmt.Sprint(n, " jobs are running"), func() bool { return r.job.running.Load() == n })
}

// complete lets the run with the given number end with a result.
func (r *rig) complete(number int, result api.RunState) {
	r.t.Helper()
	r.job.results <- result
	r.await(fmt.Sprint("run ", number, " has ended"), func() bool {
		runs := r.record().Runs
		return len(runs) >= number && runs[len(runs)-number].State == result
	})
}

func (r *rig) want(runs int, problems string) {
	r.t.Helper()
	r.tick(r.term)
	got := ""
	for _, p := range r.problems(status.View{}) {
		got += string(p.Code) + ": " + p.Command
	}
	if n := len(r.record().Runs); n != runs || got != problems {
		r.t.Fatalf("%d runs and the problems %q, want %d and %q", n, got, runs, problems)
	}
}

func TestMissedRunsAreMadeUpOnce(t *testing.T) {
	r := newRig(t)
	r.want(0, "")
	r.clock.Step(10 * 24 * time.Hour)
	r.complete(1, api.RunOK)
	r.want(1, "")
	if rec := r.record(); rec.Runs[0].Due.Unix() != 86400 || rec.Next.Unix() != 11*86400 {
		t.Errorf("the run was due at %v, and the next is due at %v", rec.Runs[0].Due, rec.Next)
	}
}

func TestNewLeaderContinuesTheRun(t *testing.T) {
	r := newRig(t)
	r.clock.Step(12 * time.Hour)
	r.awaitRunning(1)
	r.endTerm()
	r.awaitRunning(0)

	// The clock of the new leader is still before the scheduled time.
	base := r.Base
	r.clock = env.NewManual(env.Boot(24*time.Hour - time.Minute))
	base.Clock = r.clock
	r.scheduler, r.term = newScheduler(base, r.jobs), t.Context()
	r.complete(1, api.RunOK)
	r.clock.Step(time.Hour)
	if r.want(1, ""); r.job.begun.Load() != 1 {
		t.Errorf("the job began %d times", r.job.begun.Load())
	}
}

func TestRunsDoNotOverlap(t *testing.T) {
	r := newRig(t)
	r.must(r.runNow(t.Context(), admin, "s"))
	r.must(r.runNow(t.Context(), admin, "s"))
	r.awaitRunning(1)
	r.clock.Step(3 * 24 * time.Hour)
	r.want(1, "schedule.overdue: clusteradm schedule stop s")
	r.complete(1, api.RunOK)
	r.want(2, "")

	r.await("run 2 has begun", func() bool { return r.job.begun.Load() == 2 && r.job.running.Load() == 1 })
	r.clock.Step(24 * time.Hour)
	r.want(2, "schedule.overdue: clusteradm schedule stop s")
	r.must(r.stop(t.Context(), admin, "s"))
	r.awaitRunning(0)
	r.want(2, "")
}

func TestFailureLastsUntilARunSucceeds(t *testing.T) {
	const failed = "schedule.failed: clusteradm schedule run s"
	r := newRig(t)
	r.clock.Step(12 * time.Hour)
	r.complete(1, api.RunFailed)
	r.want(1, failed)
	r.must(r.runNow(t.Context(), admin, "s"))
	r.must(r.stop(t.Context(), admin, "s"))
	r.want(2, failed)
	r.must(r.runNow(t.Context(), admin, "s"))
	r.complete(3, api.RunOK)
	r.want(3, "")
}

func TestScheduleRecoversFromAClockThatWasAhead(t *testing.T) {
	r := newRig(t)
	r.must(r.update(t.Context(), "s", func(rec *record) error { return rec.plan(r.clock.Wall().AddDate(1, 0, 0)) }))
	if r.want(0, ""); r.record().Next.Unix() != 86400 {
		t.Errorf("the next run is due at %v", r.record().Next)
	}
}

func TestRefusedRequests(t *testing.T) {
	r, ctx, operator := newRig(t), t.Context(), api.Principal{Role: api.RoleOperator}
	refused := func(want api.Code) func(any, error) {
		return func(_ any, err error) {
			t.Helper()
			if err == nil || api.AsError(err).Code != want {
				t.Errorf("got %v, want the code %s", err, want)
			}
		}
	}
	refused(api.CodeDenied)(r.add(ctx, operator, api.ScheduleCreate{Name: "t", When: "daily"}))
	refused(api.CodeDenied)(r.runNow(ctx, operator, "s"))
	refused(api.CodeDenied)(r.stop(ctx, operator, "s"))
	refused(api.CodeDenied)(r.remove(ctx, operator, "s"))
	refused(api.CodeUsage)(r.add(ctx, admin, api.ScheduleCreate{Name: "../t", When: "daily"}))
	refused(api.CodeExists)(r.add(ctx, admin, api.ScheduleCreate{Name: "s", When: "weekly"}))
	refused(api.CodeNotFound)(r.runNow(ctx, admin, "t"))
	r.must(r.add(ctx, admin, api.ScheduleCreate{Name: "s", When: "daily"}))
	r.want(0, "")
	if role := new(saveJob).role(); role != api.RoleAdmin {
		t.Errorf("the role %s may schedule saves", role)
	}
}

func TestWorstItemsAreListed(t *testing.T) {
	t.Parallel()
	var run api.ScheduleRun
	for i := range 2 * maxItems {
		addItem(&run, api.RunItem{Name: fmt.Sprint(i), State: api.RunOK})
	}
	addItem(&run, api.RunItem{Name: "y", State: api.RunSkipped})
	addItem(&run, api.RunItem{Name: "z", State: api.RunFailed})
	if len(run.Items) != maxItems || run.Items[0].Name != "z" || run.Items[1].Name != "y" || run.Total != 2*maxItems+2 {
		t.Errorf("%+v", run)
	}
}
