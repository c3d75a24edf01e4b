package volumebackup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// The cluster state has the last good and the last verified backup of each series, so that showing them
// needs no access to a repository. After an event that may have affected one of them, that backup does
// not count until the leader has read the catalog again (SAFETY §10.17).

const (
	// reviewPause is the time between two attempts to read the catalog of an unavailable repository.
	reviewPause = 30 * time.Second
	// maxEarlier bounds series.Earlier, apart from the volume whose backup was restored last.
	maxEarlier = 4
)

// protection holds the IDs of the newest backup of a series that can be restored, and of the newest
// backup whose whole chain one job has read.
type protection struct {
	Good     string `json:"good,omitempty"`
	Verified string `json:"verified,omitempty"`
	// ReviewGood and ReviewVerified are set while the catalog must confirm these backups.
	ReviewGood     bool `json:"review_good,omitempty"`
	ReviewVerified bool `json:"review_verified,omitempty"`
	// Revision counts the events that make a catalog outdated.
	Revision uint64 `json:"revision,omitempty"`
	// Incarnation is the incarnation of the cluster in which the backups were recorded. A discarded
	// history may have removed them.
	Incarnation uint64 `json:"incarnation,omitempty"`
}

func (p *protection) suspect() {
	p.ReviewGood, p.ReviewVerified = true, p.Verified != ""
	p.Revision++
}

// protectionOf returns the backups of a series that count now. The IDs are empty if there are none.
func (s *state) protectionOf(x *series) (good, verified string) {
	switch p := x.Protection; {
	case p != nil:
		if !p.ReviewGood {
			good = p.Good
		}
		if !p.ReviewVerified {
			verified = p.Verified
		}
	case !slices.ContainsFunc(s.Damaged, func(d *knownDamage) bool { return x.mayHave(d.Repository, d.Backup) }):
		good = x.Base.Backup // release 0.3.0 has recorded no more than that
	}
	for _, j := range s.Jobs {
		if j.Repository == x.Repository && slices.Contains(j.Remove, good) {
			good = ""
		}
		if j.Repository == x.Repository && slices.Contains(j.Remove, verified) {
			verified = ""
		}
	}
	return good, verified
}

// mayHave reports whether a backup may belong to the series.
func (x *series) mayHave(repository, backup string) bool {
	return x.Repository == repository && slices.ContainsFunc(x.volumes(), func(id string) bool { return repo.MayBelongTo(backup, id) })
}

// volumes returns the UUIDs of the volumes whose backups may count for the series, oldest first.
func (x *series) volumes() []string { return append(slices.Clone(x.Earlier), x.Volume) }

// inherit makes the backups of the original count for the volume that the job j has restored in place. They
// count only after a review, and continue to count when the replaced volume is deleted.
func (s *state) inherit(j *job, incarnation uint64) {
	heir := func(repository string) *series {
		of := &job{BackupJob: api.BackupJob{Repository: repository}, Subject: j.Target}
		s.protect(of, incarnation)
		return s.seriesOf(of)
	}
	for _, old := range s.seriesWhere(func(x *series) bool { return x.Volume == j.Replace.Old }) {
		x, all := heir(old.Repository), old.volumes()
		x.Earlier = all[max(0, len(all)-maxEarlier):]
		old.Waiting = nil // no retention follows for a replaced volume
		if x.Time.IsZero() {
			x.Time, x.Stored = old.Time, old.Stored
		}
		if p := old.Protection; p != nil {
			x.Protection.Verified = cmp.Or(x.Protection.Verified, p.Verified)
			p.suspect() // the replaced volume has lost the backups that it had inherited
		}
		x.Protection.suspect()
	}
	if x := heir(j.Repository); !slices.Contains(x.Earlier, j.Subject) {
		x.Earlier = slices.Insert(x.Earlier, 0, j.Subject)
		x.Protection.suspect()
	}
}

// reviewProtection requests a review of the series that a backup may belong to.
func (s *state) reviewProtection(repository, backup string) {
	for _, x := range s.seriesWhere(func(x *series) bool { return x.Protection != nil && x.mayHave(repository, backup) }) {
		x.Protection.suspect()
	}
}

// reviewRepository requests a review of all series in a repository.
func (s *state) reviewRepository(repository string) {
	for _, x := range s.seriesWhere(func(x *series) bool { return x.Protection != nil && x.Repository == repository }) {
		x.Protection.suspect()
	}
}

// checkProtection requests a review if a backup that counts is missing or damaged in c. c is the catalog of the
// backups for whose IDs covers returns true.
func (b *Backups) checkProtection(ctx context.Context, repository string, c repo.Catalog, covers func(id string) bool) {
	s, _ := b.state() // problems reports the error
	var lost []string
	for _, x := range s.Series {
		if p := x.Protection; x.Repository != repository || p == nil || !covers(p.Good) && !covers(p.Verified) {
			continue
		}
		good, verified := s.protectionOf(x)
		for _, id := range []string{good, verified} {
			if e := c.Find(id); id != "" && covers(id) && (e == nil || e.Incomplete || e.Damage != nil) {
				lost = append(lost, id)
			}
		}
	}
	if len(lost) == 0 || b.View(ctx).Stale {
		return
	}
	err := b.update(ctx, func(s *state) error {
		for _, id := range lost {
			s.reviewProtection(repository, id)
		}
		return nil
	})
	if err != nil {
		b.Log.Warn("cannot record that a backup is missing or damaged", zap.String("repository", repository), zap.Error(err))
	}
}

// endRemoval updates the protection at the end of a job that has selected backups for removal. A
// removal that has failed may have deleted any of them.
func (s *state) endRemoval(j *job, complete bool) {
	for _, x := range s.seriesWhere(func(x *series) bool {
		return x.Protection != nil && slices.ContainsFunc(j.Remove, func(id string) bool { return x.mayHave(j.Repository, id) })
	}) {
		p := x.Protection
		p.Revision++
		p.ReviewGood = p.ReviewGood || slices.Contains(j.Remove, p.Good)
		if slices.Contains(j.Remove, p.Verified) {
			p.ReviewVerified = !complete
			if complete {
				p.Verified = ""
			}
		}
	}
}

// protectionChange returns the change that records what the job has shown about the backups of its volume,
// except for a new backup and for damage. The change precedes state.finish.
func (r *runner) protectionChange(cause error) func(*state, *job) {
	incarnation, exists := r.Life(), r.Storage().Volumes[r.current.Subject] != nil
	target := r.Storage().Volumes[r.current.Target]
	return func(s *state, j *job) {
		if j.Replace != nil && target != nil && target.Identity.UUID == j.Replace.Identity.UUID {
			s.inherit(j, incarnation)
		}
		if exists && (r.verified != "" || j.Kind == api.TaskBackup && cause == nil) {
			s.protect(j, incarnation)
		}
		if exists && r.verified != "" {
			s.seriesOf(j).Protection.recordVerified(r.verified)
		}
		for _, x := range s.seriesWhere(func(x *series) bool { return x.Repository == j.Repository && slices.Contains(x.Earlier, j.Subject) }) {
			if p := x.Protection; p != nil && r.verified != "" && p.Good == r.verified {
				p.recordVerified(r.verified)
			}
		}
		if j.reads() && cause != nil && !errors.Is(cause, corejob.ErrStopped) {
			s.reviewProtection(j.Repository, j.Backup) // another cluster may have removed the backup
		}
		s.endRemoval(j, cause == nil)
	}
}

// protect prepares the series of a job for recordGood and recordVerified. The older backups of a series
// from release 0.3.0 are unknown, so that series needs a review.
func (s *state) protect(j *job, incarnation uint64) {
	if x := s.seriesOf(j); x.Protection == nil {
		x.Protection = &protection{ReviewGood: true, Incarnation: incarnation}
	}
}

// recordGood records the newest backup of the series.
func (p *protection) recordGood(id string) {
	p.Good, p.ReviewGood = id, false
	p.Revision++
}

// recordVerified records that a job has read the whole chain of a backup.
func (p *protection) recordVerified(id string) {
	if id == p.Good || id > p.Verified || p.ReviewVerified { // IDs begin with the time
		p.Verified, p.ReviewVerified = id, false
	}
	p.ReviewGood = p.ReviewGood || id > p.Good
	p.Revision++
}

// review replaces the backups with those that the catalogs confirm, and returns the last good one, which may
// be the zero value. Each catalog has the backups of one of series.volumes.
func (p *protection) review(now time.Time, catalogs ...repo.Catalog) (good repo.Entry) {
	next := protection{Revision: p.Revision, Incarnation: p.Incarnation}
	written := func(a, b repo.Entry) int { return cmp.Compare(a.Sequence, b.Sequence) }
	for _, c := range catalogs {
		for _, e := range slices.SortedStableFunc(slices.Values(c), written) {
			if e.Incomplete || e.Damage != nil {
				continue
			}
			if e.Supersedes(&good, now) {
				good = e
			}
			if e.ID == p.Verified {
				next.Verified = e.ID
			}
		}
	}
	next.Good = good.ID
	*p = next
	return good
}

// outdated reports whether the protection of the series is from release 0.3.0 or an older incarnation.
func (x *series) outdated(incarnation uint64) bool {
	if x.Protection == nil {
		return !x.Time.IsZero()
	}
	return x.Protection.Incarnation != incarnation
}

// reviewer is the leader task that reads the catalogs for the series that need a review.
type reviewer struct {
	*Backups
	pausedUntil map[string]env.Boot // by repository
}

func (r reviewer) run(ctx context.Context) {
	if err := r.suspectOutdated(ctx); err != nil {
		return // the next round repeats it
	}
	s, _ := r.state() // problems reports the error
	for _, x := range s.Series {
		p := x.Protection
		if p == nil || !p.ReviewGood && !p.ReviewVerified || r.Clock.Now() < r.pausedUntil[x.Repository] {
			continue
		}
		if err := r.reviewSeries(ctx, x); err != nil && ctx.Err() == nil {
			r.pausedUntil[x.Repository] = r.Clock.Now().Add(reviewPause)
			r.Log.Warn("cannot determine the last good backup of a volume; retrying",
				zap.String("repository", x.Repository), zap.String("uuid", x.Volume), zap.Error(err))
		}
	}
}

func (r reviewer) suspectOutdated(ctx context.Context) error {
	incarnation := r.Life()
	s, err := r.state()
	if !slices.ContainsFunc(s.Series, func(x *series) bool { return x.outdated(incarnation) }) {
		return err
	}
	return r.update(ctx, func(s *state) error {
		for _, x := range s.seriesWhere(func(x *series) bool { return x.outdated(incarnation) }) {
			if x.Protection == nil {
				x.Protection = &protection{}
			}
			x.Protection.Incarnation = incarnation
			x.Protection.suspect()
		}
		return nil
	})
}

// reviewSeries reads the catalog, and commits the result unless the series has changed meanwhile.
func (r reviewer) reviewSeries(ctx context.Context, seen *series) error {
	v := r.Storage().Volumes[seen.Volume]
	if v == nil {
		return nil // tidy drops the series
	}
	var catalogs []repo.Catalog
	for _, id := range seen.volumes() {
		found, err := r.query(ctx, seen.Repository, step{Kind: stepList, Backup: repo.NewID(time.Time{}, id)})
		if err != nil {
			return err
		}
		// The later backups of a replaced volume have another identity.
		catalogs = append(catalogs, slices.DeleteFunc(found, func(e repo.Entry) bool {
			return e.Volume.UUID != id || id != seen.Volume && e.Volume.IdentityUUID() != v.IdentityUUID()
		}))
	}
	return r.update(ctx, func(s *state) error {
		if x := s.findSeries(seen.Repository, seen.Volume); x != nil && x.Protection != nil && *x.Protection == *seen.Protection {
			good := x.Protection.review(r.Clock.Wall(), catalogs...)
			if x.Time.IsZero() {
				x.Time, x.Stored = good.Time, good.Stored
			}
		}
		return nil
	})
}

// OfVolume returns the protection of a volume in all repositories, or nil if there is no repository.
func (b *Backups) OfVolume(uuid string) *api.VolumeBackups {
	if len(b.repositories()) == 0 {
		return nil
	}
	s, _ := b.state() // problems reports the error
	return s.backupsOf(uuid)
}

func (s *state) backupsOf(uuid string) *api.VolumeBackups {
	out := &api.VolumeBackups{}
	for _, x := range s.Series {
		if x.Volume == uuid {
			good, verified := s.protectionOf(x)
			out.LastGood = later(out.LastGood, x.Repository, good)
			out.LastVerified = later(out.LastVerified, x.Repository, verified)
		}
	}
	return out
}

// later returns the backup with the given ID if it is newer than old, and otherwise old, which may be nil.
func later(old *api.BackupRef, repository, id string) *api.BackupRef {
	if at := repo.TimeOf(id); id != "" && (old == nil || at.After(old.Time)) {
		return &api.BackupRef{Repository: repository, ID: id, Time: at}
	}
	return old
}
