package site

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/feature/schedules"
)

const (
	schedulesSetting = "schedules"
	repositoryPrefix = settings.SealedPrefix + "backup.repository."
)

// savedSchedule is the part of a schedule's record that a user has chosen.
type savedSchedule struct {
	Job      string          `json:"job"`
	Params   json.RawMessage `json:"params"`
	When     string          `json:"when"`
	TimeZone string          `json:"time_zone"`
	AsCron   bool            `json:"as_cron"`
}

// job returns the parameters in the form of a request.
func (s *savedSchedule) job() (j api.ScheduleJob, err error) {
	text, err := json.Marshal(map[string]json.RawMessage{s.Job: s.Params})
	if err == nil {
		err = json.Unmarshal(text, &j)
	}
	if err == nil && j == (api.ScheduleJob{}) {
		err = errors.New("this release has no such job")
	}
	return j, err
}

// volumesOf returns the list of volumes in a job's parameters, or nil if that kind of job has none.
func volumesOf(j api.ScheduleJob) *[]string {
	switch {
	case j.Snapshot != nil:
		return &j.Snapshot.Volumes
	case j.Backup != nil:
		return &j.Backup.Volumes
	case j.Scrub != nil:
		return &j.Scrub.Volumes
	}
	return nil
}

// repositoriesIn returns the repositories of a cluster, by name.
func repositoriesIn(s *settings.State) map[string]api.Repository {
	out := map[string]api.Repository{}
	for key, v := range s.Values {
		var sealed settings.Sealed
		var r api.Repository
		if json.Unmarshal([]byte(v.Value), &sealed) == nil && json.Unmarshal(sealed.Public, &r) == nil && key == repositoryPrefix+r.Name {
			out[r.Name] = r
		}
	}
	return out
}

func (p *planner) addSchedules() {
	var all map[string]savedSchedule
	p.decode(schedulesSetting, &all)
	for name, s := range sorted(all) {
		x := newOutwardItem("schedule", name)
		when := schedules.Expression(s.When, s.AsCron)
		x.note(s.Job + ", " + when)
		j, err := s.job()
		a := scheduleAction{Create: api.ScheduleCreate{Name: name, When: when, TimeZone: s.TimeZone, ScheduleJob: j}}
		var service string
		switch {
		case err != nil:
			unreadable(&x, err)
		case j.Save != nil:
			j.Save.Nodes = p.newNodes(&x, j.Save.Nodes, false)
		case j.Backup != nil:
			a.Repository, service = repositoriesIn(p.lost.settings)[j.Backup.Repository], j.Backup.Service
		case j.Snapshot != nil:
			service = j.Snapshot.Service
		}
		if volumes := volumesOf(j); volumes != nil && len(*volumes) > 0 {
			a.VolumeKeys = p.scheduledVolumes(&x, *volumes)
		}
		x.Needs = slices.Clone(a.VolumeKeys)
		if service != "" {
			x.Needs = append(x.Needs, keyOf(kindService, service))
		}
		p.add(x, action{Schedule: &a})
		p.warnOfUnscheduled(name, a.VolumeKeys)
	}
}

// warnOfUnscheduled reports the volumes that were recovered only after their schedule, which is the last item.
func (p *planner) warnOfUnscheduled(schedule string, volumeKeys []string) {
	x := &p.Items[len(p.Items)-1]
	for _, key := range volumeKeys {
		if x.State == api.SiteDone && p.states[key] == api.SiteDone && !slices.Contains(x.Needs, key) {
			p.Warnings = append(p.Warnings, "schedule "+schedule+" was recovered without "+key+", so add a schedule for that volume")
		}
	}
}

// scheduledVolumes returns the keys of those volumes of a schedule that can be recovered. If there are none,
// it leaves the schedule out, because a schedule that names no volumes would cover all.
func (p *planner) scheduledVolumes(x *item, ids []string) (keys []string) {
	for _, id := range ids {
		v := p.lost.storage.VolumeByIdentity(id)
		switch {
		case !isLive(v):
		case slices.Contains([]api.SiteItemState{api.SiteNoBackup, api.SiteLeftOut}, p.states[keyOf(kindVolume, v.Name)]):
			x.note("without volume " + v.Name)
		default:
			keys = append(keys, keyOf(kindVolume, v.Name))
		}
	}
	if len(keys) == 0 {
		x.State, x.Why = api.SiteLeftOut, "none of its volumes has a backup"
	}
	return keys
}

// scheduleAction adds a schedule.
type scheduleAction struct {
	Create api.ScheduleCreate `json:"create"`
	// VolumeKeys replaces the volumes of Create, unless it is empty.
	VolumeKeys []string `json:"volume_keys,omitempty"`
	// Repository is the repository of a schedule of backups. This cluster may know it under another name.
	Repository api.Repository `json:"repository,omitzero"`
}

func (a *scheduleAction) perform(ctx context.Context, r *run, x *item) error {
	if len(a.VolumeKeys) > 0 {
		volumes := volumesOf(a.Create.ScheduleJob)
		*volumes = nil
		for _, key := range a.VolumeKeys {
			*volumes = append(*volumes, r.volume(key))
		}
	}
	if b := a.Create.Backup; b != nil {
		known, err := call(ctx, r, api.RouteListRepositories, api.None{})
		if err != nil {
			return err
		}
		i := slices.IndexFunc(known.Items, func(other api.Repository) bool { return other.UUID == a.Repository.UUID })
		if i < 0 {
			return api.Errorf(api.CodeNotFound, "add it with clusteradm backup repository add, and "+repeatCommand,
				"this cluster does not know repository %s at %s", a.Repository.Name, a.Repository.Location)
		}
		b.Repository = known.Items[i].Name
	}
	s, err := call(ctx, r, api.RouteCreateSchedule, a.Create)
	x.note(s.Warning)
	return err
}
