package site

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// This file decides which backup has the newest data. The time of a backup is wrong if the lost cluster's
// clock was wrong, and its sequence number shows only when it was written (SAFETY §13.3).

// newestFirst returns the entries of a catalog, beginning with the newest data. The sequence numbers
// restart with each new UUID of a volume, so only the times order the backups of different UUIDs.
func newestFirst(c repo.Catalog, now time.Time) (out []*repo.Entry) {
	byVolume := map[string][]*repo.Entry{}
	for i := range c {
		byVolume[c[i].Volume.UUID] = append(byVolume[c[i].Volume.UUID], &c[i])
	}
	for id, list := range byVolume {
		byVolume[id] = orderByData(list, now)
	}
	for i := range slices.Backward(c) {
		id := c[i].Volume.UUID
		out = append(out, byVolume[id][0])
		byVolume[id] = byVolume[id][1:]
	}
	return out
}

// orderByData is newestFirst for the backups of one UUID.
func orderByData(list []*repo.Entry, now time.Time) (out []*repo.Entry) {
	slices.SortStableFunc(list, func(a, b *repo.Entry) int { return cmp.Compare(a.Sequence, b.Sequence) })
	for _, e := range list {
		i := 0
		for i < len(out) && !e.Supersedes(out[i], now) {
			i++
		}
		out = slices.Insert(out, i, e)
	}
	return out
}

// demotePredecessors moves the backups from before a restore in place behind a later backup that supersedes them.
// Any other UUID may be that of a restore after the save, so its backups are moved only if their time is wrong.
func (p *planner) demotePredecessors(v *lostVolume) {
	i := slices.IndexFunc(v.usable, func(e *repo.Entry) bool { return e.Volume.UUID == v.record.Config.UUID })
	if i <= 0 {
		return
	}
	current := v.usable[i]
	rank := func(e *repo.Entry) int {
		id := e.Volume.UUID
		earlier := p.lost.storage.Volumes[id] != nil || p.lost.storage.Deleted[id] != nil || e.Time.After(p.now) && !current.Time.After(p.now)
		if id != current.Volume.UUID && earlier && current.Supersedes(e, p.now) {
			return 1
		}
		return 0
	}
	for _, list := range [][]*repo.Entry{v.backups, v.usable} {
		slices.SortStableFunc(list, func(a, b *repo.Entry) int { return rank(a) - rank(b) })
	}
}

// warnOfDoubt reports a usable backup that ranks below the chosen one, although some evidence suggests
// that it is newer.
func (p *planner) warnOfDoubt(v *lostVolume, chosen *repo.Entry) {
	for _, e := range v.usable[slices.Index(v.usable, chosen)+1:] {
		var why string
		switch sameUUID := e.Volume.UUID == chosen.Volume.UUID; {
		case e.Time.After(chosen.Time):
			why = "has a later time but was written earlier"
		case sameUUID && e.Sequence > chosen.Sequence:
			why = "was written later, from an old snapshot or with a wrong clock"
		case !sameUUID && e.Volume.UUID == v.record.Config.UUID:
			why = "may be newer, because a restore in place separates the two"
		default:
			continue
		}
		v.note("backup " + e.ID + " " + why)
		p.Warnings = append(p.Warnings, fmt.Sprintf("volume %s gets backup %s, but backup %s %s; if that backup has the newer data, run %s",
			v.Name, chosen.ID, e.ID, why, p.restoreCommand(v, e)))
		return
	}
}

// checkNewerBackup reports a backup that is newer than all that an earlier run has seen of a volume that it
// restored. That run was a drill, or has used another repository. The volume of a drill fails, so that the
// confirmation does not put its data into service.
func (p *planner) checkNewerBackup(v *lostVolume) {
	if v.State != api.SiteDone || v.Backup == "" || len(v.usable) == 0 {
		return
	}
	newest := v.usable[0]
	outdated := repo.TimeOf(newest.ID).After(repo.TimeOf(v.Newest))
	if v.Repository == p.Repository {
		seen := slices.IndexFunc(v.backups, func(e *repo.Entry) bool { return e.ID == v.Newest || e.ID == v.Backup })
		outdated = seen < 0 || slices.Index(v.backups, newest) < seen
	}
	ofDrill := !p.InUse && v.Repository == p.Repository || p.earlier[v.key()].State == api.SiteFailed
	if outdated && ofDrill {
		v.fail("it has the data that an earlier recovery, such as a drill, restored from backup "+v.Backup,
			"delete the volume with --now to get the backup of "+when(newest.Time)+", or add --use-volume "+advice.Quote(v.Name)+
				" to keep it; then "+repeatCommand)
	} else if outdated {
		v.note("repository " + p.Repository + " now has a newer backup")
		p.Warnings = append(p.Warnings, fmt.Sprintf("volume %s keeps the data that an earlier recovery restored from backup %s; "+
			"to get the newer backup of %s, delete the volume with --now and %s", v.Name, v.Backup, when(newest.Time), repeatCommand))
	}
}

// warnOfNamesake reports a backup of another volume that took the name of v after the configuration was saved.
func (p *planner) warnOfNamesake(v *lostVolume, later []*repo.Entry) {
	if i := slices.IndexFunc(later, func(e *repo.Entry) bool { return e.Volume.Name == v.Name }); i >= 0 {
		v.note("the newer backup " + later[i].ID + " belongs to another volume with this name")
		p.Warnings = append(p.Warnings, fmt.Sprintf("another volume took the name %s after the configuration was saved, and is not recovered; "+
			"to get its data, run %s", v.Name, advice.Run("backup restore %s %s NEW", p.Repository, later[i].ID)))
	}
}

// restoreCommand returns the command that gives a volume the data of a backup, before or after its recovery.
func (p *planner) restoreCommand(v *lostVolume, e *repo.Entry) string {
	return recovery.Command(v.Name, p.Repository+"/"+e.ID)
}
