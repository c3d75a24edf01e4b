package site

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/feature/schedules"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup"
)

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

func (p *planner) addSchedules() {
	for name, s := range sorted(schedules.DefinitionsIn(p.lost.settings.Keys(), p.decode)) {
		x := newOutwardItem("schedule", name)
		q, err := s.Request(name)
		x.note(s.Job + ", " + q.When)
		a, j := scheduleAction{Create: q}, q.ScheduleJob
		var service string
		switch {
		case err != nil:
			unreadable(&x, err)
		case j.Save != nil:
			j.Save.Nodes = p.newNodes(&x, j.Save.Nodes, false)
		case j.Backup != nil:
			a.Repository, service = volumebackup.RepositoriesIn(p.lost.settings)[j.Backup.Repository], j.Backup.Service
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
