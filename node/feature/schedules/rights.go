package schedules

import (
	"crypto/rand"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Only an administrator may remove snapshots, so nothing that an operator does with a schedule may
// expire an existing snapshot sooner (SAFETY §11.10). The ID of a run ends with tags, which the request
// IDs of its snapshots repeat, and the retention reads them there.
const (
	// seriesTag begins record.Series.
	seriesTag = "#series-"
	// extraTag marks a run that an operator has started before it was due.
	extraTag = "#extra"
)

// newSeries returns a new value for record.Series.
func newSeries() string { return seriesTag + rand.Text() }

// tagsOf returns the tags of a run's ID.
func tagsOf(run string) string {
	if i := strings.IndexByte(run, '#'); i >= 0 {
		return run[i:]
	}
	return ""
}

// seriesOf returns record.Series of the schedule that a run belongs to.
func seriesOf(run string) string { return strings.TrimSuffix(tagsOf(run), extraTag) }

func isExtra(s *storage.Snapshot) bool { return strings.HasSuffix(s.Request, extraTag) }

// startFor begins a run that a user has requested.
func (r *record) startFor(who api.Principal, now time.Time) error {
	extra := r.Job == api.JobSnapshot && !r.due(now) && !who.Role.Includes(api.RoleAdmin)
	err := r.start(now)
	if err == nil && extra {
		r.Current += extraTag
	}
	return err
}

// takeOver decides what a new schedule does with the snapshots of earlier schedules of its name, and
// returns a warning about them. An administrator's schedule takes them over. An operator's schedule
// begins a series of its own.
func (s *scheduler) takeOver(who api.Principal, name string, rec *record) (warning string, err error) {
	if rec.Job != api.JobSnapshot {
		return "", nil
	}
	state := s.Storage()
	if who.Role.Includes(api.RoleAdmin) {
		if due := expiredByNextRun(state, name, rec); len(due) > 0 {
			warning = "the next run removes these snapshots of an earlier schedule with this name: " + abridge(due) +
				"; to keep them, run " + advice.Run("schedule remove %s", name)
		}
		return warning, nil
	}
	earlier := snapshotsOf(state, name)
	if len(earlier) == 0 {
		return "", nil
	}
	if !fitsNewSeries(state, name, rec) {
		return "", who.Require(api.RoleAdmin, "reuse the name of a schedule that has left snapshots ("+abridge(earlier)+")")
	}
	rec.Series = newSeries()
	return "these snapshots of an earlier schedule with this name stay until an administrator removes them, " +
		"or adds the schedule again: " + abridge(earlier), nil
}

// fitsNewSeries reports whether each volume has room for all snapshots that a schedule keeps, next to those of
// earlier schedules of its name.
func fitsNewSeries(state *storage.State, schedule string, rec *record) bool {
	p, _ := retentionOf(rec)
	ids, _ := snapshotVolumes(state, p.SnapshotJob) // prepare has validated the selector
	if p.Service != "" {
		ids = slices.Collect(maps.Keys(state.Volumes))
	}
	room := maxKeptSnapshots - snapshotRules(p.SnapshotJob).Total()
	return !slices.ContainsFunc(ids, func(id string) bool {
		v := liveVolume(state, id)
		return v != nil && len(status.SnapshotsWhere(v, func(x *storage.Snapshot) bool { return takenBy(x, schedule) })) > room
	})
}

// snapshotsOf returns the names of the snapshots that schedules with the given name have taken. It
// includes deleted volumes, because an operator can undelete them.
func snapshotsOf(state *storage.State, schedule string) (names []string) {
	for _, v := range slices.AppendSeq(slices.Collect(maps.Values(state.Volumes)), maps.Values(state.Deleted)) {
		for _, x := range status.SnapshotsWhere(v, func(x *storage.Snapshot) bool { return takenBy(x, schedule) }) {
			names = append(names, v.Name+"@"+x.Name)
		}
	}
	return names
}

// expiredByNextRun returns the names of the snapshots that a schedule removes after its next snapshot.
func expiredByNextRun(state *storage.State, schedule string, rec *record) (names []string) {
	p, ok := retentionOf(rec)
	zone, err := time.LoadLocation(rec.TimeZone)
	if !ok || err != nil {
		return nil
	}
	ids, _ := snapshotVolumes(state, p.SnapshotJob) // prepare has validated the selector
	for _, id := range ids {
		v := liveVolume(state, id)
		if v == nil {
			continue
		}
		next := storage.Snapshot{ID: v.LastSnapshot + 1, State: storage.SnapshotReady, Purpose: storage.ForSchedule, By: schedule,
			Created: rec.Next, Request: rec.Series}
		after := &storage.Volume{Snapshots: append(slices.Clone(v.Snapshots), next)}
		for _, expired := range expiredSnapshots(after, schedule, p, zone) {
			names = append(names, v.Name+"@"+after.Snapshot(expired).Name)
		}
	}
	return names
}

// abridge sorts names, and lists the first of them.
func abridge(names []string) string {
	slices.Sort(names)
	return advice.Abridge(names, 10)
}

// confine returns the job of a request, in which a selector that names no tenant is limited to the
// volumes without a tenant. Tenants choose the labels of their volumes, so they could otherwise add
// those volumes to the schedule. A request that repeats an unlimited schedule stays as it is.
func (s *scheduler) confine(q api.ScheduleCreate) api.ScheduleJob {
	if q.Snapshot == nil || q.Snapshot.Selector == "" || q.Snapshot.Tenant != "" {
		return q.ScheduleJob
	}
	rec, _ := read(s.Host, q.Name) // the caller's update reports the error
	var old api.SnapshotJob
	if rec != nil && json.Unmarshal(rec.Params, &old) == nil && old.Tenant == "" {
		return q.ScheduleJob
	}
	confined := *q.Snapshot
	confined.Tenant = api.NoTenant
	q.Snapshot = &confined
	return q.ScheduleJob
}

// ownedAsSelected reports whether v belongs to the owner that p is limited to, if there is one.
func ownedAsSelected(v *storage.Volume, p api.SnapshotJob) bool {
	return p.Tenant == "" || p.Tenant == v.Owner || p.Tenant == api.NoTenant && v.Owner == ""
}

// leftOutWarning returns a warning if the selector of p also matches volumes of tenants.
func leftOutWarning(s *storage.State, p api.SnapshotJob) string {
	if p.Tenant != api.NoTenant || p.Selector == "" {
		return ""
	}
	p.Tenant = ""
	ids, _ := snapshotVolumes(s, p) // the caller reports an invalid selector
	var names []string
	for _, id := range ids {
		if v := s.Volumes[id]; v.Owner != "" {
			names = append(names, v.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "the schedule does not cover " + abridge(names) + "; the volumes of a tenant need a schedule with --tenant"
}

// byOwner divides volumes into one group for each owner, so that the volumes of a tenant cannot make
// the snapshot of other volumes fail.
func byOwner(s *storage.State, ids []string) (groups [][]string) {
	owned := map[string][]string{}
	for _, id := range ids {
		var owner string
		if v := s.Volumes[id]; v != nil {
			owner = v.Owner
		}
		owned[owner] = append(owned[owner], id)
	}
	for _, owner := range slices.Sorted(maps.Keys(owned)) {
		groups = append(groups, owned[owner])
	}
	return groups
}
