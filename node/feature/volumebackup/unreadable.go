package volumebackup

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// maxUnreadable is the number of a volume's unreadable manifests that are recorded at a time.
const maxUnreadable = 16

// unreadable returns the backups of a catalog whose manifests are damaged, or are missing for a reason
// that this cluster does not know.
func (s *state) unreadable(repository string, c repo.Catalog) repo.Catalog {
	return slices.DeleteFunc(slices.Clone(c), func(e repo.Entry) bool {
		return e.ManifestDamage() == nil || e.Incomplete && s.explainsIncomplete(repository, e.ID)
	})
}

// explainsIncomplete reports whether this cluster is writing or removing a backup, or has abandoned it.
func (s *state) explainsIncomplete(repository, id string) bool {
	return slices.ContainsFunc(s.Jobs, func(j *job) bool {
		unwritten := j.Kind == api.TaskBackup && j.State != api.TaskDone || j.Scope == scopeAbandoned
		return j.Repository == repository && (unwritten && j.Backup == id || slices.Contains(j.Remove, id))
	}) || slices.ContainsFunc(s.Series, func(x *series) bool {
		return x.Repository == repository && slices.Contains(x.Abandoned, id)
	})
}

// recordUnreadable makes status report the unreadable manifests of a job's volume, and forgets those that
// have returned. The catalog must have all backups of that volume whose manifests are unreadable.
func (s *state) recordUnreadable(j *job, c repo.Catalog) {
	s.resolveSelected(j, c)
	var absent []string
	for id, d := range s.damageIn(j.Repository) {
		if d.IsAbsentManifest() && repo.MayBelongTo(id, j.Subject) {
			absent = append(absent, id)
		}
	}
	s.clearDamage(j.Repository, absent...)
	found := s.unreadable(j.Repository, c)
	for _, e := range found[:min(len(found), maxUnreadable)] {
		s.recordDamage(j.Repository, e.ManifestDamage())
	}
}
