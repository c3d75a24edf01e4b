package volumebackup

import (
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

const (
	// maxAbandoned bounds series.Abandoned.
	maxAbandoned = 4
	// maxSelected bounds series.Selected.
	maxSelected = 256
)

// jobLimits bounds the jobs.
type jobLimits struct {
	unfinished, finished int
	// shared is the number of unfinished jobs from which a schedule may have only one. All possible schedules
	// then leave room for each other, and for a restore.
	shared int
}

func (s *state) limits() jobLimits {
	if !s.keyed { // every change writes all jobs to the Raft log
		return jobLimits{unfinished: 64, finished: 40, shared: 16}
	}
	return jobLimits{unfinished: 2000, finished: 200, shared: 500}
}

// state is all that the cluster knows about backups. A restore needs none of it.
type state struct {
	Jobs    []*job         `json:"jobs,omitempty"` // in the order of their requests
	Series  []*series      `json:"series,omitempty"`
	Damaged []*knownDamage `json:"damaged,omitempty"`
	// DamagedHeaders describes the headers that could not be repaired, by the name of the repository.
	DamagedHeaders map[string]string `json:"damaged_headers,omitempty"`
	// Revision is a random text that changes with every item that has a key of its own.
	Revision string `json:"revision,omitempty"`

	// keyed is set if the cluster format lets the items have keys of their own.
	keyed bool
	// owned has the items that an update may modify. It is nil outside of an update.
	owned map[any]bool
}

// job is a job in the cluster state. Its progress is stored only when it ends.
type job struct {
	api.BackupJob
	// Order sorts the jobs that have keys of their own by their requests.
	Order uint64 `json:"order,omitempty"`
	// Subject is the UUID of the volume whose backups the job uses, or empty if that is unknown.
	Subject  string `json:"subject,omitempty"`
	Limit    int64  `json:"limit,omitempty"` // bytes per second
	Stopping bool   `json:"stopping,omitempty"`
	// Checkpoint is where a verification or a restore continues.
	Checkpoint int64 `json:"checkpoint,omitempty"`

	// The following fields belong to a backup. Snapshot and Base are fixed together with its ID.
	Policy   Policy `json:"policy,omitzero"`
	Full     bool   `json:"full,omitempty"`
	Verify   bool   `json:"verify,omitempty"`
	Snapshot uint64 `json:"snapshot,omitempty"`
	Base     base   `json:"base,omitzero"`
	// Tracking becomes series.Tracking.
	Tracking tracking `json:"tracking,omitzero"`

	// Target is the UUID of the volume that a restore fills. Filled is set once all data is written.
	Target string `json:"target,omitempty"`
	Filled bool   `json:"filled,omitempty"`
	// Replace is the command that ends a restore in place, or nil.
	Replace *storage.VolumeReplace `json:"replace,omitempty"`
	// Pass is set for a restore that continues past damage.
	Pass salvagePass `json:"pass,omitempty"`

	// Scope selects the backups to remove, and Remove lists them once the removal has begun.
	Scope  removalScope `json:"scope,omitempty"`
	Remove []string     `json:"remove,omitempty"`
	// Incarnation is that of the cluster in which a user has requested a removal. It is nil in a job
	// of release 0.3.0.
	Incarnation *uint64 `json:"incarnation,omitempty"`
}

// Policy holds the settings of the schedule that has started a backup (api.BackupSchedule).
type Policy struct {
	Schedule  string `json:"schedule"`
	Keep      int    `json:"keep"`
	FullEvery int    `json:"full_every"`
	// The following fields count periods in TimeZone, which is UTC if it is empty.
	KeepHourly  int    `json:"keep_hourly,omitempty"`
	KeepDaily   int    `json:"keep_daily,omitempty"`
	KeepWeekly  int    `json:"keep_weekly,omitempty"`
	KeepMonthly int    `json:"keep_monthly,omitempty"`
	KeepYearly  int    `json:"keep_yearly,omitempty"`
	TimeZone    string `json:"time_zone,omitempty"`
}

// base is a backup and the snapshot that has the same content.
type base struct {
	Backup   string `json:"backup"`
	Snapshot uint64 `json:"snapshot"`
}

// series describes the backups of one volume in one repository.
type series struct {
	Repository string `json:"repository"`
	Volume     string `json:"volume"` // UUID
	// Base is what the next backup builds on. If it is the zero value, that backup is full.
	Base base `json:"base,omitzero"`
	// Tracking shows whether the next backup may still build on Base.
	Tracking tracking `json:"tracking,omitzero"`
	// Protection is nil in a series of release 0.3.0, until its first review.
	Protection *protection `json:"protection,omitempty"`
	// Earlier lists the UUIDs of the volumes that had the identity of Volume before a restore in place, oldest
	// first. Their backups count for Protection, but no retention removes them.
	Earlier []string `json:"earlier,omitempty"`
	// Time and Stored describe the newest successful backup.
	Time   time.Time `json:"time,omitzero"`
	Stored int64     `json:"stored,omitempty"`
	// Failure is the reason why the last backup failed, if it did.
	Failure string `json:"failure,omitempty"`
	// Abandoned lists the backups that a failed removal may have left incomplete.
	Abandoned []string `json:"abandoned,omitempty"`
	// Selected lists the backups of the removals that have ended early since the volume's last backup.
	Selected []string `json:"selected,omitempty"`
	// Waiting has an element for each schedule whose last retention the erasure gate has withheld.
	Waiting []expiry `json:"waiting,omitempty"`
}

// knownDamage is damage that a job has found.
type knownDamage struct {
	Repository string `json:"repository"`
	repo.Damage
}

func (s *state) job(id string) *job {
	if i := slices.IndexFunc(s.Jobs, func(j *job) bool { return j.ID == id }); i >= 0 {
		return own(s, &s.Jobs[i])
	}
	return nil
}

func (s *state) unfinished() []*job {
	return slices.DeleteFunc(slices.Clone(s.Jobs), func(j *job) bool { return j.State.Finished() })
}

// findSeries returns the series of a volume in a repository, or nil.
func (s *state) findSeries(repository, volume string) *series {
	if i := slices.IndexFunc(s.Series, func(x *series) bool { return x.Volume == volume && x.Repository == repository }); i >= 0 {
		return own(s, &s.Series[i])
	}
	return nil
}

// seriesWhere returns the series that match.
func (s *state) seriesWhere(match func(*series) bool) (out []*series) {
	for i, x := range s.Series {
		if match(x) {
			out = append(out, own(s, &s.Series[i]))
		}
	}
	return out
}

// seriesOf returns the series of a job's volume, which it adds if necessary.
func (s *state) seriesOf(j *job) *series {
	if x := s.findSeries(j.Repository, j.Subject); x != nil {
		return x
	}
	s.Series = append(s.Series, &series{Repository: j.Repository, Volume: j.Subject})
	return own(s, &s.Series[len(s.Series)-1])
}

// damageIn returns the known damage of a repository, by the ID of the backup.
func (s *state) damageIn(repository string) map[string]*repo.Damage {
	out := map[string]*repo.Damage{}
	for _, d := range s.Damaged {
		if d.Repository == repository {
			out[d.Backup] = new(d.Damage)
		}
	}
	return out
}

// recordDamage replaces the known damage of a backup. It does nothing if d is nil. An absent manifest
// replaces no other damage, because its record is dropped when the manifest returns.
func (s *state) recordDamage(repository string, d *repo.Damage) {
	if d == nil {
		return
	}
	if known := s.damageIn(repository)[d.Backup]; known == nil || known.IsAbsentManifest() || !d.IsAbsentManifest() {
		s.clearDamage(repository, d.Backup)
		s.Damaged = append(s.Damaged, &knownDamage{repository, *d})
	}
	s.reviewProtection(repository, d.Backup)
}

func (s *state) clearDamage(repository string, ids ...string) {
	for _, d := range s.Damaged {
		if d.Repository == repository && slices.Contains(ids, d.Backup) {
			s.reviewProtection(repository, d.Backup) // the dependents of the backup may be good again
		}
	}
	s.Damaged = slices.DeleteFunc(s.Damaged, func(d *knownDamage) bool {
		return d.Repository == repository && slices.Contains(ids, d.Backup)
	})
}

// trim drops the jobs that ended first. A backup stays as long as its cleanup job, because a schedule
// records their result only after both have ended.
func (s *state) trim() {
	ended := slices.DeleteFunc(slices.Clone(s.Jobs), func(j *job) bool { return !j.State.Finished() })
	slices.SortStableFunc(ended, func(a, b *job) int { return a.Ended.Compare(b.Ended) })
	dropped := map[string]bool{}
	for _, j := range ended[:max(0, len(ended)-s.limits().finished)] {
		dropped[j.ID] = s.job(CleanupID(j.ID)) == nil
	}
	s.Jobs = slices.DeleteFunc(s.Jobs, func(j *job) bool { return dropped[j.ID] })
}

// forget drops what is known about a repository, unless a job still uses it.
func (s *state) forget(repository string) error {
	for _, j := range s.unfinished() {
		if j.Repository == repository {
			return api.Errorf(api.CodeConflict, "wait for the job, or run "+advice.Run("backup job stop %s", j.ID),
				"backup repository %s is in use by job %s", repository, j.ID)
		}
	}
	s.Series = slices.DeleteFunc(s.Series, func(x *series) bool { return x.Repository == repository })
	s.Damaged = slices.DeleteFunc(s.Damaged, func(d *knownDamage) bool { return d.Repository == repository })
	delete(s.DamagedHeaders, repository)
	return nil
}
