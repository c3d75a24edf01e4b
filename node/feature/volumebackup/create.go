package volumebackup

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

func (b *Backups) create(ctx context.Context, _ api.Principal, req api.Named[api.BackupCreate]) (api.BackupJob, error) {
	q := req.Body
	return b.Start(ctx, req.Name, q, Policy{})
}

// Accepts returns an error unless a repository exists and may hold backups of the given volumes.
func (b *Backups) Accepts(repository string, sources ...*storage.Volume) error {
	r, err := b.repository(repository)
	if err != nil {
		return err
	}
	for _, v := range sources {
		if v.Encrypted && !r.Encrypted {
			return api.Errorf(api.CodeRefused, "clusteradm backup repository add NAME LOCATION --passphrase-file FILE",
				"volume %s is encrypted, so its backups must be too, but repository %s has no passphrase", v.Name, r.Name)
		}
	}
	return nil
}

// Start adds the job that backs up a volume. It works only on the leader.
func (b *Backups) Start(ctx context.Context, repository string, q api.BackupCreate, policy Policy) (api.BackupJob, error) {
	v := b.Storage().FindVolume(q.Volume)
	if v == nil {
		return api.BackupJob{}, status.VolumeNotFound(q.Volume)
	}
	if err := b.Accepts(repository, v); err != nil {
		return api.BackupJob{}, err
	}
	j := b.newJob(api.TaskBackup, repository, q.BackupOptions, v.Config.UUID, q.Snapshot)
	if policy.Schedule != "" {
		// A run has one job for each volume, even if a new leader chooses another snapshot.
		j = b.newJob(api.TaskBackup, repository, q.BackupOptions, v.Config.UUID, "")
		if started, err := b.Job(j.ID); err == nil {
			return started, nil
		}
	}
	j.Volume, j.Subject, j.Full, j.Verify, j.Policy = v.Name, v.Config.UUID, q.Full, q.Verify, policy
	if q.Snapshot != "" {
		snapshot := v.SnapshotNamed(q.Snapshot)
		if !snapshot.Usable() {
			return api.BackupJob{}, api.Errorf(api.CodeNotFound, advice.Run("snapshot list %s", v.Name),
				"volume %s has no snapshot %.80q that is ready", v.Name, q.Snapshot)
		}
		j.Snapshot = snapshot.ID
	} else if why := snapshots.Unsuitable(v); why != "" {
		return api.BackupJob{}, api.Errorf(api.CodeRefused, advice.Run("volume show %s", v.Name), "back up volume %s: %s",
			v.Name, why)
	}
	return b.enqueue(ctx, j)
}

func (r *runner) runBackup(ctx context.Context) (outcome, error) {
	if r.current.Backup == "" {
		if err := r.beginBackup(ctx); err != nil {
			return outcome{}, err
		}
	}
	j := r.current
	v, snapshot, err := r.source(j.Snapshot)
	if err != nil {
		return outcome{}, err
	}
	whyFull, err := r.checkBase(ctx, v, snapshot)
	if err != nil {
		return outcome{}, err
	}
	result, err := r.step(ctx, r.writeStep(v, snapshot, whyFull == ""), snapshot.Nodes...)
	if err == nil && j.Verify {
		// A full backup is its whole chain, so it counts as verified.
		_, err = r.step(ctx, step{Kind: stepVerify, Backup: j.Backup, Alone: result.Written.Parent != ""})
	}
	w := result.Written
	return outcome{describeWritten(w, cmp.Or(r.whyFull, whyFull)), func(s *state) {
		s.recordUnreadable(&j, result.Unreadable)
		s.recordWritten(s.job(j.ID), w)
	}}, err
}

// recordWritten makes a job's backup the base of the next one, and records the damage that it found.
func (s *state) recordWritten(j *job, w repo.Written) {
	x := s.seriesOf(j)
	x.Base, x.Tracking = base{w.ID, j.Snapshot}, j.Tracking
	if w.WhyFull == repo.WhyRemoved {
		s.reviewProtection(j.Repository, w.ID)
	}
	s.recordDamage(j.Repository, w.BaseDamage)
	if w.Time.Before(x.Time) && !x.Time.After(j.Ended) { // the snapshot is old, and the clock has not stepped back
		s.reviewProtection(j.Repository, w.ID)
		return
	}
	x.Time, x.Stored = w.Time, w.Stored
	if x.Protection != nil {
		x.Protection.recordGood(w.ID)
		if j.Verify && w.Parent == "" { // the time in its ID may not show that it is the newest backup
			x.Protection.recordVerified(w.ID)
		}
	}
}

// beginBackup takes the snapshot, and commits it together with the ID of the backup. If the ID were
// chosen earlier, a restored cluster state could mix the parts of two snapshots under it.
func (r *runner) beginBackup(ctx context.Context) (err error) {
	id := r.current.Snapshot
	if id == 0 {
		if id, err = r.takeSnapshot(ctx); err != nil {
			return err
		}
	}
	v, snapshot, err := r.source(id)
	if err != nil {
		return err
	}
	r.whyFull, err = r.checkTracking(ctx, id)
	if err != nil {
		return err
	}
	return r.commit(ctx, func(s *state, j *job) {
		j.Backup, j.Snapshot = repo.NewID(snapshot.Created, j.Subject), id
		x := s.seriesOf(j)
		var sources map[string]uint64
		if !j.Full && r.whyFull == "" && x.Base != (base{}) {
			j.Base, sources = x.Base, x.Tracking.Sources
		}
		j.Tracking = tracking{Lineage: v.Config.Lineage, Sources: sourcesOf(v, snapshot, sources)}
	})
}

// source returns the job's volume and a snapshot of it, or a refusal.
func (r *runner) source(id uint64) (*storage.Volume, *storage.Snapshot, error) {
	v := r.Storage().Volumes[r.current.Subject]
	if v == nil {
		return nil, nil, failure("", "volume %s was deleted", r.current.Volume)
	}
	switch snapshot := v.Snapshot(id); {
	case snapshot.Usable():
		return v, snapshot, nil
	case snapshot != nil && snapshot.Why != "":
		return nil, nil, failure(advice.Run("snapshot list %s", v.Name), "the snapshot was lost during the backup: %s",
			snapshot.Why)
	}
	return nil, nil, failure("repeat the backup", "the snapshot was removed during the backup")
}

// checkBase returns why the backup must be full although it has a base, or "".
func (r *runner) checkBase(ctx context.Context, v *storage.Volume, snapshot *storage.Snapshot) (string, error) {
	j, p := r.current, r.View(ctx)
	switch previous := v.Snapshot(j.Base.Snapshot); {
	case j.Base == base{}:
		return "", nil
	case !previous.Usable():
		return "the snapshot of the previous backup no longer exists", nil
	case !slices.ContainsFunc(snapshot.Nodes, p.RunsStorage):
		return "", api.Errorf(api.CodeUnreachable, advice.Run("volume status %s", v.Name),
			"no node with the snapshot is online")
	case !slices.ContainsFunc(snapshot.Nodes, func(node string) bool { return previous.On(node) && p.RunsStorage(node) }):
		return "no online replica has the snapshot of the previous backup", nil
	}
	if s, err := r.state(); err != nil || len(s.damageIn(j.Repository)) == 0 {
		return "", err
	}
	c, err := r.catalog(ctx, step{Kind: stepLookup, Backup: j.Base.Backup})
	if e := c.Find(j.Base.Backup); e != nil && e.Damage != nil {
		return "backup " + e.Damage.Backup + " is damaged", nil
	}
	return "", err
}

// writeStep returns the step that writes the job's backup.
func (r *runner) writeStep(v *storage.Volume, snapshot *storage.Snapshot, useBase bool) step {
	j := r.current
	replicas := min(v.IntendedReplicas(), status.MaxReplicas)
	m := repo.Manifest{ID: j.Backup, Time: snapshot.Created, Cluster: r.Self().Cluster, Schedule: j.Policy.Schedule,
		Volume: repo.Volume{Name: v.Name, UUID: v.Config.UUID, Replicas: replicas, Integrity: v.Integrity, Encrypted: v.Encrypted}}
	m.Group, m.Volume.Settings, m.Volume.Identity = groupOf(snapshot), new(v.Settings()), v.PortableIdentity()
	m.Sequence = 1 // the step continues the sequence in the repository
	s := step{Kind: stepWrite, Volume: j.Subject, Snapshot: j.Snapshot, MaxChain: j.Policy.FullEvery, Manifest: m}
	if useBase {
		s.Base = j.Base
		// Only a survey of all manifests shows whether known damage has ended.
		if known, _ := r.state(); known.keyed && !slices.ContainsFunc(known.Damaged, func(d *knownDamage) bool {
			return d.Repository == j.Repository && repo.MayBelongTo(d.Backup, j.Subject)
		}) {
			s.Last = j.Base.Backup
		}
	}
	return s
}

// groupOf returns the group of a snapshot, or nil if the snapshot covers one volume.
func groupOf(s *storage.Snapshot) *repo.Group {
	if len(s.Group) < 2 {
		return nil
	}
	volumes := slices.Sorted(slices.Values(s.Group))
	return &repo.Group{ID: fmt.Sprintf("%x-%.8s", s.ID, volumes[0]), Volumes: volumes}
}

func describeWritten(w repo.Written, whyFull string) string {
	text := fmt.Sprintf("backup %s of volume %s (%s)", w.ID, w.Volume.Name, status.Bytes(w.Stored))
	if w.Parent != "" {
		return "wrote the incremental " + text
	}
	if why := cmp.Or(whyFull, w.WhyFull); why != "" {
		text += ", because " + why
	}
	return "wrote the full " + text
}

// afterBackup records whether a finished backup has failed, and adds its cleanup job.
func (s *state) afterBackup(j *job) {
	if j.State != api.TaskStopped {
		s.seriesOf(j).Failure = j.Why
	}
	scope := scopeAbandoned
	if j.State == api.TaskDone {
		scope = scopeExpired
	}
	if j.Backup == "" || scope == scopeExpired && j.Policy.Keep == 0 {
		return
	}
	s.addCleanup(j, CleanupID(j.ID), j.Backup, scope)
}

// addCleanup adds a removal that follows the finished backup job j.
func (s *state) addCleanup(j *job, id, backup string, scope removalScope) {
	s.Jobs = slices.DeleteFunc(s.Jobs, func(old *job) bool { return old.ID == id })
	s.Jobs = append(s.Jobs, &job{Subject: j.Subject, Scope: scope, Verify: j.Verify, Policy: j.Policy, Limit: j.Limit,
		BackupJob: api.BackupJob{ID: id, Kind: api.TaskBackupRemove, State: api.TaskRunning,
			Repository: j.Repository, Volume: j.Volume, Backup: backup, Began: j.Ended}})
}

// trackAbandoned is called for each finished job. It remembers an incomplete backup that its cleanup job
// could not delete, and repeats one such cleanup after each successful backup of the volume.
func (s *state) trackAbandoned(j *job) {
	switch {
	case j.Scope == scopeAbandoned && j.State == api.TaskFailed:
		if x := s.seriesOf(j); len(x.Abandoned) < maxAbandoned {
			x.Abandoned = append(x.Abandoned, j.Backup)
		}
	case j.Kind == api.TaskBackup && j.State == api.TaskDone:
		if x := s.seriesOf(j); len(x.Abandoned) > 0 {
			s.addCleanup(j, j.ID+"-leftover", x.Abandoned[0], scopeAbandoned)
			x.Abandoned = x.Abandoned[1:]
		}
	}
}
