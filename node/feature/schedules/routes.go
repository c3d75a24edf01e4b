package schedules

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/setting"
)

func (s *scheduler) routes(mux *httpapi.Router) {
	const one = api.PathSchedules + "/{name}"
	named := func(h func(context.Context, api.Principal, string) (any, error)) httpapi.Handler {
		return func(r *http.Request) (any, error) {
			return h(r.Context(), httpapi.CallerOf(r).Principal, r.PathValue("name"))
		}
	}
	mux.Read(api.PathSchedules, s.list)
	mux.Read(one, s.show)
	mux.Change("POST "+api.PathSchedules, func(r *http.Request) (any, error) {
		q, err := httpapi.Decode[api.ScheduleCreate](r)
		if err != nil {
			return nil, err
		}
		return s.add(r.Context(), httpapi.CallerOf(r).Principal, q)
	})
	mux.Change("DELETE "+one, named(s.remove))
	mux.Change("POST "+one+"/run", named(s.runNow))
	mux.Change("POST "+one+"/stop", named(s.stop))
}

// document returns the API form of a schedule.
func (s *scheduler) document(name string, rec *record, warning string) (doc api.Schedule, err error) {
	doc = api.Schedule{Name: name, Job: rec.Job, When: rec.When, TimeZone: rec.TimeZone, Next: rec.Next,
		Runs: append([]api.ScheduleRun{}, rec.Runs...), Warning: warning}
	if j := s.jobs[rec.Job]; j != nil {
		if doc.ScheduleJob, err = j.describe(rec.Params); err != nil {
			return doc, fmt.Errorf("read the parameters of schedule %s: %w", name, err)
		}
	}
	return doc, nil
}

func (s *scheduler) list(r *http.Request) (any, error) {
	p := s.view(r.Context())
	all, err := stored.Get(s.Host)
	if err != nil {
		return nil, err
	}
	var items []api.Schedule
	for _, name := range slices.Sorted(maps.Keys(all)) {
		doc, err := s.document(name, all[name], "")
		if err != nil {
			return nil, err
		}
		items = append(items, doc)
	}
	return httpapi.List("ScheduleList", api.Status{Stale: p.Stale, Index: p.Index}, items), nil
}

func (s *scheduler) show(r *http.Request) (any, error) {
	name := r.PathValue("name")
	all, err := stored.Get(s.Host)
	if err != nil {
		return nil, err
	}
	if all[name] == nil {
		return nil, notFound(name)
	}
	return s.document(name, all[name], "")
}

// authorize returns an error unless the principal may manage schedules of the given kind of job.
func (s *scheduler) authorize(who api.Principal, kind string) error {
	role := api.RoleAdmin
	if j := s.jobs[kind]; j != nil {
		role = j.role()
	}
	if who.Role.Includes(role) {
		return nil
	}
	return api.Errorf(api.CodeDenied, "ask an administrator", "%v may not manage a %s schedule: the %s role is required",
		who, kind, role).WithReason(api.ReasonRole)
}

func usage(format string, a ...any) error {
	return api.Errorf(api.CodeUsage, "clusteradm schedule add --help", format, a...)
}

func (s *scheduler) add(ctx context.Context, who api.Principal, q api.ScheduleCreate) (any, error) {
	known := slices.Sorted(maps.Keys(s.jobs))
	kinds := slices.DeleteFunc(slices.Clone(known), func(kind string) bool { return !s.jobs[kind].requested(q.ScheduleJob) })
	if len(kinds) != 1 {
		return nil, usage("a schedule needs exactly one of these jobs: %s", strings.Join(known, ", "))
	}
	rec := &record{Job: kinds[0], When: strings.Join(strings.Fields(q.When), " "), TimeZone: cmp.Or(q.TimeZone, "UTC")}
	if err := s.authorize(who, rec.Job); err != nil {
		return nil, err
	}
	if q.Name == "" || q.Name != fsm.PlainName(q.Name) {
		return nil, usage("invalid schedule name %.80q: must be 1 to 64 letters, digits, '-', '_' and '.', "+
			"start with a letter or digit, and not end with '-'", q.Name)
	}
	if err := rec.plan(s.Clock.Wall()); err != nil {
		return nil, usage("%v", err)
	}
	// prepare may send requests that old nodes do not know.
	if err := localnode.RequireFormat(s.Format(), setting.Format, "schedules"); err != nil {
		return nil, err
	}
	params, warning, err := s.jobs[rec.Job].prepare(ctx, q.ScheduleJob)
	if err != nil {
		return nil, err
	}
	if rec.Params, err = json.Marshal(params); err != nil {
		return nil, err
	}

	all, err := stored.Update(ctx, s.Host, func(all *records) error {
		switch old := (*all)[q.Name]; {
		case old == nil:
		case old.Job == rec.Job && old.When == rec.When && old.TimeZone == rec.TimeZone && bytes.Equal(old.Params, rec.Params):
			return nil
		default:
			return api.Errorf(api.CodeExists, "clusteradm schedule remove "+q.Name+", then repeat the command",
				"schedule %s already exists with other settings", q.Name).WithReason(api.ReasonMismatch)
		}
		if len(*all) >= maxSchedules {
			return api.Errorf(api.CodeRefused, "clusteradm schedule list", "the cluster has reached its limit of %d schedules",
				maxSchedules)
		}
		if *all == nil {
			*all = records{}
		}
		(*all)[q.Name] = rec
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s.document(q.Name, all[q.Name], warning)
}

func (s *scheduler) remove(ctx context.Context, who api.Principal, name string) (any, error) {
	_, err := stored.Update(ctx, s.Host, func(all *records) error {
		rec := (*all)[name]
		if rec == nil {
			return notFound(name)
		}
		if err := s.authorize(who, rec.Job); err != nil {
			return err
		}
		delete(*all, name)
		return nil
	})
	return httpapi.Done(fsm.Result{Index: s.Cluster().Index()}, err, "schedule "+name+" was removed")
}

func (s *scheduler) runNow(ctx context.Context, who api.Principal, name string) (any, error) {
	var warning string
	rec, err := s.update(ctx, name, func(rec *record) error {
		if err := s.authorize(who, rec.Job); err != nil {
			return err
		}
		if warning = ""; rec.Current != "" {
			warning = fmt.Sprintf("run %d is already in progress, so no other run was started", rec.Runs[0].Number)
			return nil
		}
		return rec.start(s.Clock.Wall())
	})
	if err != nil {
		return nil, err
	}
	return s.document(name, rec, warning)
}

func (s *scheduler) stop(ctx context.Context, who api.Principal, name string) (any, error) {
	var message string
	_, err := s.update(ctx, name, func(rec *record) error {
		if err := s.authorize(who, rec.Job); err != nil {
			return err
		}
		if message = "schedule " + name + " has no run in progress"; rec.Current == "" {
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
