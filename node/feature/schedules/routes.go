package schedules

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

func (s *scheduler) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteListSchedules, s.list)
	httpapi.Read(mux, api.RouteGetSchedule, s.show)
	httpapi.Change(mux, api.RouteCreateSchedule, s.add)
	httpapi.Change(mux, api.RouteEditSchedule, s.edit)
	httpapi.Change(mux, api.RouteRemoveSchedule, named(s.remove))
	httpapi.Change(mux, api.RouteRunSchedule, named(s.runNow))
	httpapi.Change(mux, api.RouteStopSchedule, named(s.stop))
}

// named adapts a function that takes the name of a schedule to its route.
func named[R any](h httpapi.Func[string, R]) httpapi.Func[api.ByName, R] {
	return func(ctx context.Context, who api.Principal, q api.ByName) (R, error) { return h(ctx, who, q.Name) }
}

// document returns the API form of a schedule.
func (s *scheduler) document(name string, rec *record, warning string) (doc api.Schedule, err error) {
	doc = api.Schedule{Name: name, Job: rec.Job, When: rec.When, TimeZone: rec.TimeZone, Next: rec.Next,
		Runs: append([]api.ScheduleRun{}, rec.Runs...), Warning: warning}
	if rec.expression() != rec.When {
		doc.RunsAs = rec.expression()
	}
	if j := s.jobs[rec.Job]; j != nil {
		if doc.ScheduleJob, err = j.describe(rec.Params); err != nil {
			return doc, fmt.Errorf("read the parameters of schedule %s: %w", name, err)
		}
	}
	return doc, nil
}

func (s *scheduler) list(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.Schedule], error) {
	p := s.view(ctx)
	all, err := readAll(s.Host)
	if err != nil {
		return api.List[api.Schedule]{}, err
	}
	var items []api.Schedule
	for _, name := range slices.Sorted(maps.Keys(all)) {
		rec, err := read(s.Host, name) // has the items of the runs
		if err != nil {
			return api.List[api.Schedule]{}, err
		}
		doc, err := s.document(name, cmp.Or(rec, all[name]), "")
		if err != nil {
			return api.List[api.Schedule]{}, err
		}
		items = append(items, doc)
	}
	return httpapi.List("ScheduleList", api.Status{Stale: p.Stale, Index: p.Index}, items), nil
}

func (s *scheduler) show(_ context.Context, _ api.Principal, req api.ByName) (api.Schedule, error) {
	rec, err := read(s.Host, req.Name)
	if err != nil || rec == nil {
		return api.Schedule{}, cmp.Or(err, notFound(req.Name))
	}
	return s.document(req.Name, rec, "")
}

// authorize returns an error unless the principal may manage schedules of the given kind of job.
func (s *scheduler) authorize(who api.Principal, kind string) error {
	role := api.RoleAdmin
	if j := s.jobs[kind]; j != nil {
		role = j.role()
	}
	return who.Require(role, "manage a "+kind+" schedule")
}

const (
	addHelp  = "clusteradm schedule add --help"
	editHelp = "clusteradm schedule edit --help"
)

func usage(format string, a ...any) error {
	return api.Errorf(api.CodeUsage, addHelp, format, a...)
}

func (s *scheduler) add(ctx context.Context, who api.Principal, q api.ScheduleCreate) (api.Schedule, error) {
	known := slices.Sorted(maps.Keys(s.jobs))
	kinds := slices.DeleteFunc(slices.Clone(known), func(kind string) bool { return !s.jobs[kind].requested(q.ScheduleJob) })
	if len(kinds) != 1 {
		return api.Schedule{}, usage("a schedule needs exactly one of these jobs: %s", strings.Join(known, ", "))
	}
	rec := &record{Job: kinds[0], TimeZone: cmp.Or(q.TimeZone, "UTC")}
	if err := s.authorize(who, rec.Job); err != nil {
		return api.Schedule{}, err
	}
	if q.Name == "" || q.Name != fsm.PlainName(q.Name) {
		return api.Schedule{}, usage("invalid schedule name %.80q: must be 1 to 64 letters, digits, '-', '_' and '.', "+
			"start with a letter or digit, and not end with '-'", q.Name)
	}
	existing, _ := read(s.Host, q.Name) // the update reports the error
	meaning, err := s.setWhen(rec, q.When, existing)
	if err != nil {
		return api.Schedule{}, err
	}
	params, warning, err := s.jobs[rec.Job].prepare(ctx, s.confine(q))
	if err != nil {
		return api.Schedule{}, err
	}
	if rec.Params, err = json.Marshal(params); err != nil {
		return api.Schedule{}, err
	}

	var earlier string
	result, err := s.replace(ctx, q.Name, func(old *record) (_ *record, err error) {
		switch {
		case old == nil:
			earlier, err = s.takeOver(who, q.Name, rec)
			return rec, cmp.Or(err, checkRoom(s.Host))
		case old.sameSettings(rec):
			return old, nil
		}
		next := advice.Run("schedule remove %s", q.Name) + ", then repeat the command"
		if old.Job == rec.Job {
			next = editHelp
		}
		return nil, api.Errorf(api.CodeExists, next,
			"schedule %s already exists with other settings", q.Name).WithReason(api.ReasonMismatch)
	})
	if err != nil {
		return api.Schedule{}, err
	}
	doc, err := s.document(q.Name, result, advice.JoinWarnings(meaning, warning, earlier))
	doc.Changed = new(result == rec)
	return doc, err
}

func (s *scheduler) remove(ctx context.Context, who api.Principal, name string) (api.Done, error) {
	_, err := s.replace(ctx, name, func(rec *record) (*record, error) {
		if rec == nil {
			return nil, notFound(name)
		}
		return nil, s.authorize(who, rec.Job)
	})
	return httpapi.Done(fsm.Result{Index: s.Cluster().Index()}, err, "schedule "+name+" was removed")
}

func (s *scheduler) runNow(ctx context.Context, who api.Principal, name string) (api.Schedule, error) {
	var warning string
	rec, err := s.update(ctx, name, func(rec *record) error {
		if err := s.authorize(who, rec.Job); err != nil {
			return err
		}
		warning = ""
		if rec.Current != "" {
			warning = fmt.Sprintf("run %d is already in progress, so no other run was started", rec.Runs[0].Number)
			return nil
		}
		return rec.startFor(who, s.Clock.Wall())
	})
	if err != nil {
		return api.Schedule{}, err
	}
	return s.document(name, rec, warning)
}

func (s *scheduler) stop(ctx context.Context, who api.Principal, name string) (api.Done, error) {
	var message string
	_, err := s.update(ctx, name, func(rec *record) error {
		if err := s.authorize(who, rec.Job); err != nil {
			return err
		}
		message = "schedule " + name + " has no run in progress"
		if rec.Current == "" {
			return nil
		}
		now := s.Clock.Wall()
		message = fmt.Sprintf("run %d of schedule %s was stopped", rec.Runs[0].Number, name)
		if rec.finish(now, true); rec.due(now) { // otherwise the next run would start at once
			return rec.plan(now)
		}
		return nil
	})
	return httpapi.Done(fsm.Result{Index: s.Cluster().Index()}, err, message)
}
