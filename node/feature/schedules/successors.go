package schedules

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// A schedule stores the storage.Volume.IdentityUUID of each volume that it names, so it follows a restore in
// place. Any other volume that takes over from its original is reported until a schedule covers it.

// namedVolumes returns the sorted UUIDs of the volumes with the stored identities. No volume has the UUID
// that stands for an identity without a volume.
func namedVolumes(s *storage.State, identities []string) (ids []string) {
	for _, id := range identities {
		switch v := s.VolumeByIdentity(id); {
		case v != nil:
			id = v.Config.UUID
		case s.Volumes[id] != nil: // only the volume that was replaced is left
			id = "successor of " + id
		}
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// gap is a schedule that covers an original, while no schedule of that job covers its successor.
type gap struct {
	schedule, job       string
	original, successor *storage.Volume
	// repository is that of a schedule of backups.
	repository string
}

func (g gap) String() string {
	return fmt.Sprintf("schedule %s covers volume %s, but no schedule takes %ss of volume %s, which has taken its place",
		g.schedule, g.original.Name, g.job, g.successor.Name)
}

// originalOf returns the volume from which v was restored or cloned, or nil.
func originalOf(s *storage.State, v *storage.Volume) *storage.Volume {
	switch {
	case v.RestoredFrom != "":
		return s.VolumeByIdentity(v.RestoredFrom)
	case v.Source != nil && !v.IsView():
		return s.Volumes[v.Source.Volume]
	case strings.HasPrefix(v.Request, storage.RestoreRequestPrefix): // restored by release 0.3.0
		for _, id := range slices.Sorted(maps.Keys(s.Volumes)) {
			if s.Volumes[id].Identity.Name == v.Name {
				return s.Volumes[id]
			}
		}
	}
	return nil
}

// successions returns the volumes that have taken the name of their original, or its place in a service.
// An original that still has users has kept its place. ofService holds the UUIDs of the volumes of each service.
func successions(s *storage.State, ofService map[string][]string, uses func(uuid string) storage.Uses) (out []gap) {
	used := map[string]bool{}
	for _, ids := range ofService {
		for _, id := range ids {
			used[id] = true
		}
	}
	idle := func(id string) bool {
		return !used[id] && !slices.ContainsFunc(uses(id), func(u storage.Use) bool { return u.Kind != storage.UsedByClone })
	}
	for id, v := range s.Volumes {
		x := originalOf(s, v)
		if x == nil || x == v || v.IsHidden() || v.IsReplaced() || v.State != storage.Ready {
			continue
		}
		if v.Name == x.FormerName || v.Name == x.Identity.Name || used[id] && idle(x.Config.UUID) {
			out = append(out, gap{original: x, successor: v})
		}
	}
	slices.SortFunc(out, func(a, b gap) int { return cmp.Compare(a.successor.Name, b.successor.Name) })
	return out
}

// protectedBy returns the UUIDs of the volumes of which a schedule takes snapshots or backups.
func protectedBy(s *storage.State, rec *record, ofService map[string][]string) (ids []string, repository string) {
	var snapshot api.SnapshotJob
	var backup api.BackupSchedule
	switch {
	case rec.Job == api.JobSnapshot && json.Unmarshal(rec.Params, &snapshot) == nil:
		ids, _ = snapshotVolumes(s, snapshot) // a run reports an invalid selector
	case rec.Job == api.JobBackup && json.Unmarshal(rec.Params, &backup) == nil:
		ids = backedUp(s, backup)
	}
	if name := cmp.Or(snapshot.Service, backup.Service); name != "" {
		ids = ofService[name]
	}
	return ids, backup.Repository
}

// findGaps returns the gaps, ordered by successor and schedule.
func findGaps(s *storage.State, all records, ofService map[string][]string, uses func(uuid string) storage.Uses) (out []gap) {
	pairs := successions(s, ofService, uses)
	if len(pairs) == 0 {
		return nil
	}
	names, covers, repositories := slices.Sorted(maps.Keys(all)), map[string][]string{}, map[string]string{}
	for _, name := range names {
		covers[name], repositories[name] = protectedBy(s, all[name], ofService)
	}
	for _, g := range pairs {
		for _, name := range names {
			protects := func(other string) bool {
				return all[other].Job == all[name].Job && slices.Contains(covers[other], g.successor.Config.UUID)
			}
			if slices.Contains(covers[name], g.original.Config.UUID) && !slices.ContainsFunc(names, protects) {
				g.schedule, g.job, g.repository = name, all[name].Job, repositories[name]
				out = append(out, g)
			}
		}
	}
	return out
}

// gaps is findGaps for the state of this node.
func (s *scheduler) gaps() (out []gap) {
	all, _ := readAll(s.Host) // problems reports the error
	if len(all) == 0 {
		return nil
	}
	ofService := map[string][]string{}
	s.Cluster().Read(func(view machines.View) {
		state := view.Storage.Shared()
		for name, x := range view.Services.State().Services {
			for _, volume := range x.Volumes() {
				if v := state.FindVolume(volume); v != nil {
					ofService[name] = append(ofService[name], v.Config.UUID)
				}
			}
		}
		out = findGaps(state, all, ofService, view.Storage.Uses)
	})
	return out
}

// gapWarning implements volumebackup.Backups.ScheduleWarning.
func (s *scheduler) gapWarning(id string) (warning string) {
	for _, g := range s.gaps() {
		if g.successor.Config.UUID == id {
			warning = advice.JoinWarnings(warning, g.String())
		}
	}
	return warning
}

// gapProblems reports the successors that hosts can use.
func (s *scheduler) gapProblems(p status.View) (out []api.Problem) {
	if p.Stale {
		return nil
	}
	for _, g := range s.gaps() {
		if g.successor.Loading != nil {
			continue
		}
		problem := api.Problem{Severity: api.HealthDegraded, Code: api.ProblemScheduleGap, Kind: "schedule",
			Name: g.schedule + "/" + g.successor.Name, What: "volume " + g.successor.Name + " has no scheduled " + g.job + "s",
			Cause: g.String(), Action: "add a schedule for the volume",
			Command: advice.Run("schedule add snapshot NAME --when daily --volume %s", g.successor.Name)}
		if g.job == api.JobBackup {
			problem.Action += "; until then, schedule " + g.schedule + " deletes no backup of volume " + g.original.Name
			problem.Command = advice.Run("schedule add backup NAME --when daily --repository %s --volume %s", g.repository,
				g.successor.Name)
		}
		out = append(out, problem)
	}
	return out
}

// holdsBackups reports whether a schedule must not delete backups of the volume with the given UUID. They may
// be the only ones of its successor's data, and new backups of the abandoned original would displace them.
func (s *scheduler) holdsBackups(schedule, id string) bool {
	return slices.ContainsFunc(s.gaps(), func(g gap) bool { return g.schedule == schedule && g.original.Config.UUID == id })
}
