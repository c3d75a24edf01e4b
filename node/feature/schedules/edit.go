package schedules

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/volume/keeprule"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// edit changes some settings of a schedule. The schedule keeps its runs, and also the time of its next run
// unless the request changes the times.
func (s *scheduler) edit(ctx context.Context, who api.Principal, req api.Named[api.ScheduleEdit]) (api.Schedule, error) {
	name := req.Name
	old, err := read(s.Host, name)
	if err != nil {
		return api.Schedule{}, err
	}
	if old == nil {
		return api.Schedule{}, notFound(name)
	}
	if err := s.authorize(who, old.Job); err != nil {
		return api.Schedule{}, err
	}
	next, warning, err := s.edited(ctx, old, req.Body)
	if err != nil {
		if e := *api.AsError(err); e.Next == addHelp {
			e.Next = editHelp
			err = &e
		}
		return api.Schedule{}, err
	}

	var changed bool
	var expiry string
	rec, err := s.update(ctx, name, func(rec *record) (err error) {
		changed, expiry = !rec.sameSettings(next), ""
		switch {
		case !changed:
			return nil
		case !rec.sameSettings(old):
			return api.Errorf(api.CodeConflict, advice.Run("schedule show %s", name),
				"schedule %s was not edited, because another request has changed it meanwhile", name)
		case rec.Current != "" && (rec.TimeZone != next.TimeZone || !bytes.Equal(rec.Params, next.Params)):
			// A new leader would continue the run with parameters that do not match its progress.
			return api.Errorf(api.CodeConflict, advice.Run("schedule stop %s", name)+", or wait for the end of the run",
				"schedule %s was not edited, because run %d is in progress", name, rec.Runs[0].Number)
		}
		before := *rec
		rec.When, rec.AsCron, rec.TimeZone, rec.Params = next.When, next.AsCron, next.TimeZone, next.Params
		if !rec.sameTimes(&before) {
			rec.Next, rec.Planned = next.Next, next.Planned
		}
		expiry, err = s.guardRetention(who, name, &before, rec)
		expiry = advice.JoinWarnings(expiry, historyWarning(&before, rec, s.Clock.Wall()), destinationWarning(&before, rec))
		return err
	})
	if err != nil {
		return api.Schedule{}, err
	}
	doc, err := s.document(name, rec, advice.JoinWarnings(warning, expiry))
	doc.Changed = &changed
	return doc, err
}

// edited validates an edit, and returns a record with the resulting settings.
func (s *scheduler) edited(ctx context.Context, old *record, q api.ScheduleEdit) (next *record, warning string, err error) {
	j := s.jobs[old.Job]
	if j == nil {
		return nil, "", unknownJob(old.Job)
	}
	next = &record{Job: old.Job, Params: old.Params, TimeZone: old.TimeZone}
	if q.TimeZone != nil {
		next.TimeZone = cmp.Or(*q.TimeZone, "UTC")
	}
	if warning, err = s.setWhen(next, *cmp.Or(q.When, &old.When), old); err != nil {
		return nil, "", err
	}
	if q.JobEdit == (api.JobEdit{}) {
		return next, warning, nil
	}
	job, err := s.editedJob(old, q.JobEdit)
	if err != nil {
		return nil, "", err
	}
	// A selector has implied this tenant, so the user may not know about it.
	if p := job.Snapshot; p != nil && q.Selector != nil && q.Tenant == nil && p.Selector == "" && p.Tenant == api.NoTenant {
		warning = advice.JoinWarnings(warning, "the schedule still covers only the volumes without a tenant; "+
			"to cover all volumes, also pass --unset tenant")
	}
	params, jobWarning, err := j.prepare(ctx, job)
	if err == nil {
		next.Params, err = json.Marshal(params)
	}
	return next, advice.JoinWarnings(warning, jobWarning), err
}

// editedJob returns the request that would create the job of a schedule with the changes of an edit.
func (s *scheduler) editedJob(old *record, q api.JobEdit) (job api.ScheduleJob, err error) {
	// The stored parameters, the edit and the parameters in a request have the same keys in JSON.
	var was api.JobEdit
	params, changes := map[string]json.RawMessage{}, map[string]json.RawMessage{}
	if err := cmp.Or(convert(old.Params, &params), convert(old.Params, &was), convert(q, &changes)); err != nil {
		return job, fmt.Errorf("read the parameters of the schedule: %w", err)
	}
	for _, key := range slices.Sorted(maps.Keys(changes)) {
		if convert(map[string]any{old.Job: map[string]any{key: changes[key]}}, new(api.ScheduleJob)) != nil {
			return job, usage("a %s schedule has no setting %s", old.Job, key)
		}
	}
	for _, key := range replacedKeys(q) {
		delete(params, key)
	}
	if params["volumes"] != nil && q.Volumes == nil {
		if params["volumes"], err = currentVolumes(s.Storage(), *was.Volumes); err != nil {
			return job, err
		}
	}
	maps.Copy(params, changes)
	if err := convert(map[string]any{old.Job: params}, &job); err != nil {
		return job, fmt.Errorf("apply the changes to the schedule: %w", err)
	}
	// As in a new schedule, a selector matches the volumes of one owner, unless it has always matched all.
	if p := job.Snapshot; p != nil && p.Selector != "" && p.Tenant == "" &&
		(was.Tenant != nil || was.Selector == nil || *was.Selector != p.Selector) {
		p.Tenant = api.NoTenant
	}
	return job, nil
}

// convert copies a value to one of another type through JSON. A key that the target does not have is an error.
func convert(from, to any) error {
	text, err := json.Marshal(from)
	if err != nil {
		return err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	return decoder.Decode(to)
}

// replacedKeys returns the parameters that no longer apply, because an edit selects the volumes in another way.
func replacedKeys(q api.JobEdit) []string {
	switch {
	case q.Volumes != nil && len(*q.Volumes) > 0:
		return []string{"selector", "tenant", "service", "max_freeze_ns"}
	case q.Selector != nil && *q.Selector != "":
		return []string{"volumes", "service", "max_freeze_ns"}
	case q.Service != nil && *q.Service != "":
		return []string{"volumes", "selector", "tenant"}
	case q.Service != nil:
		return []string{"max_freeze_ns"}
	}
	return nil
}

// currentVolumes returns the UUIDs of the volumes with the stored identities, in JSON.
func currentVolumes(s *storage.State, identities []string) (json.RawMessage, error) {
	ids := namedVolumes(s, identities)
	for _, id := range ids {
		if liveVolume(s, id) == nil {
			name := nameOf(s, id)
			if v := s.Deleted[id]; v != nil {
				name = v.Name
			}
			return nil, api.Errorf(api.CodeNotFound, "undelete the volume, or name the remaining volumes with --volume",
				"the schedule names the deleted volume %s", name)
		}
	}
	return json.Marshal(ids)
}

// guardRetention returns a warning about the data that a schedule expires sooner after an edit. If an operator's
// edit could expire a snapshot sooner, the schedule begins a new series instead (SAFETY §11.10).
func (s *scheduler) guardRetention(who api.Principal, name string, before, after *record) (warning string, err error) {
	keepsLess := !keepRulesOf(after).Covers(keepRulesOf(before))
	undo := "; to keep them, edit the schedule again before its next run"
	state := s.Storage()
	switch {
	case after.Job != api.JobSnapshot && keepsLess:
		return "the next runs delete the " + after.Job + "s that the new settings do not keep" + undo, nil
	case after.Job != api.JobSnapshot:
		return "", nil
	case who.Role.Includes(api.RoleAdmin):
		anyway := expiredByNextRun(state, name, before)
		due := slices.DeleteFunc(expiredByNextRun(state, name, after), func(x string) bool { return slices.Contains(anyway, x) })
		if len(due) > 0 {
			warning = "because of this change, the next run also removes these snapshots: " + abridge(due) + undo
		}
		return warning, nil
	}
	existing := snapshotsOf(state, name)
	if len(existing) == 0 || !keepsLess && after.sameTimes(before) && !mayAdoptSnapshots(state, name, before, after) {
		return "", nil
	}
	if !fitsNewSeries(state, name, after) {
		return "", who.Require(api.RoleAdmin, "make a schedule expire its snapshots sooner ("+abridge(existing)+")")
	}
	after.Series = newSeries()
	return "only an administrator can make snapshots expire sooner, so these snapshots stay until an administrator " +
		"removes them: " + abridge(existing), nil
}

// historyWarning returns a warning if more frequent runs shorten the time that the newest snapshots, backups or
// saves of a schedule cover. A difference of up to a quarter can come from the calendar alone.
func historyWarning(before, after *record, now time.Time) string {
	if after.sameTimes(before) {
		return ""
	}
	was, is := historyOf(before, now), historyOf(after, now)
	if is >= was-was/4 {
		return ""
	}
	return fmt.Sprintf("the %ss that --keep retains will cover only about %s instead of %s; to keep older ones, raise --keep",
		after.Job, roughly(is), roughly(was))
}

// historyOf returns the time after which the next run of a schedule is no longer among the newest that it keeps.
func historyOf(rec *record, now time.Time) time.Duration {
	next, err := parseWhen(rec.expression(), rec.TimeZone)
	if err != nil {
		return 0
	}
	first := next(now)
	last := first
	for range keepRulesOf(rec).Newest {
		last = cmp.Or(next(last), last)
	}
	return last.Sub(first)
}

// roughly formats a duration in whole days, hours or minutes.
func roughly(d time.Duration) string {
	switch {
	case d >= 48*time.Hour:
		return fmt.Sprintf("%.0fd", d.Hours()/24)
	case d >= time.Hour:
		return fmt.Sprintf("%.0fh", d.Hours())
	}
	return fmt.Sprintf("%.0fm", max(d.Minutes(), 1))
}

// destinationWarning returns a warning if an edit leaves backups or saves where the schedule no longer expires them.
func destinationWarning(before, after *record) string {
	destination := func(rec *record) string {
		var p api.JobEdit
		_ = json.Unmarshal(rec.Params, &p) // a job with other parameters has no destination
		return *cmp.Or(p.Repository, p.Directory, new(""))
	}
	if len(before.Runs) == 0 || destination(before) == destination(after) {
		return ""
	}
	return "the earlier " + after.Job + "s in " + destination(before) + " no longer expire, so they stay until you remove them"
}

// keepRulesOf returns the numbers of snapshots, backups or saves that a schedule keeps.
func keepRulesOf(rec *record) keeprule.Rules {
	var p api.SnapshotJob // all jobs have the same keys for these numbers
	_ = json.Unmarshal(rec.Params, &p)
	return snapshotRules(p)
}

// mayAdoptSnapshots reports whether an edit changes the selection of a schedule while a volume outside the
// earlier selection has snapshots with the schedule's name, which the schedule could then expire.
func mayAdoptSnapshots(state *storage.State, name string, before, after *record) bool {
	was, _ := retentionOf(before)
	is, _ := retentionOf(after)
	if slices.Equal(was.Volumes, is.Volumes) && was.Selector == is.Selector && was.Tenant == is.Tenant && was.Service == is.Service {
		return false
	}
	covered, _ := protectedBy(state, before, nil)
	others := &storage.State{Volumes: maps.Clone(state.Volumes), Deleted: state.Deleted}
	for _, id := range covered {
		delete(others.Volumes, id)
	}
	return len(snapshotsOf(others, name)) > 0
}
