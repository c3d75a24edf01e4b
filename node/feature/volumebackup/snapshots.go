package volumebackup

import (
	"cmp"
	"context"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature/snapshots"
)

// snapshotName returns the name of the snapshot that a backup job takes.
func (j *job) snapshotName() string { return "backup-" + j.ID }

// takeSnapshot takes the job's snapshot, or finds the snapshot of an earlier attempt.
func (r *runner) takeSnapshot(ctx context.Context) (uint64, error) {
	j := &r.current
	if v := r.Storage().Volumes[j.Subject]; v != nil {
		if s := v.SnapshotNamed(j.snapshotName()); s != nil && s.Request == j.ID && s.State != storage.SnapshotCreating {
			return s.ID, nil
		}
	}
	id, err := snapshots.Take(ctx, &r.Deps, storage.SnapshotCreate{Request: j.ID, Volumes: []string{j.Subject},
		Name: j.snapshotName(), Purpose: storage.ForBackup, By: j.Repository})
	if err == nil {
		return id, nil
	}
	// A volume that stays offline must not keep a schedule's run from ending.
	e := httpapi.Error(err)
	if r.run.Status().Failures+1 >= snapshotAttempts && ctx.Err() == nil {
		return 0, failure(e.Next, "%s", e.Message)
	}
	return 0, err
}

// snapshotAttempts is how often a job tries to take its snapshot. The attempts outlast a failover.
const snapshotAttempts = 7

// BackingUp returns the UUIDs of the volumes that have an unfinished backup, or a snapshot that a
// scheduled run has taken for a backup.
func (b *Backups) BackingUp() (map[string]bool, error) {
	existing, volumes := b.Storage().Volumes, map[string]bool{}
	ofRun, unknown := b.RunSnapshots()
	for id, v := range existing {
		if len(status.SnapshotsWhere(v, func(x *storage.Snapshot) bool { return x.Listed() && ofRun(x) })) > 0 {
			volumes[id] = true
		}
	}
	s, err := b.state()
	for _, j := range s.unfinished() {
		if j.Kind == api.TaskBackup {
			volumes[j.Subject] = true
		}
	}
	return volumes, cmp.Or(err, unknown)
}

// tidy removes the snapshots that no run, no job and no next backup needs, and forgets the volumes that
// can no longer be undeleted.
func (b *Backups) tidy(ctx context.Context) {
	// The volumes are read first, so that the runs or the state know the user of every snapshot among them.
	existing := b.Storage().Volumes
	ofRun, unknown := b.RunSnapshots()
	s, err := b.state()
	if err != nil || unknown != nil {
		return // status reports the error
	}
	for _, ref := range s.unneededSnapshots(existing, ofRun) {
		err = cmp.Or(err, snapshots.Expire(ctx, &b.Deps, ref.Volume, ref.ID, unneededReason))
	}
	deleted := func(x *series) bool {
		if existing[x.Volume] != nil {
			return false
		}
		now := b.Storage()
		return now.Volumes[x.Volume] == nil && now.Deleted[x.Volume] == nil
	}
	if slices.ContainsFunc(s.Series, deleted) {
		err = cmp.Or(err, b.update(ctx, func(s *state) error {
			s.Series = slices.DeleteFunc(s.Series, deleted)
			return nil
		}))
	}
	if err != nil && ctx.Err() == nil {
		b.Log.Warn("cannot clean up after backups; retrying", zap.Error(err))
	}
}

const unneededReason = "no backup needs it any longer"

// erasures returns the orders for the snapshots that tidy removes.
func (b *Backups) erasures(p status.View) (out []erasure.Order) {
	ofRun, unknown := b.RunSnapshots()
	s, err := b.state()
	if err != nil || unknown != nil {
		return nil // status reports the error
	}
	for _, ref := range s.unneededSnapshots(p.Storage.Volumes, ofRun) {
		v := p.Storage.Volumes[ref.Volume]
		out = append(out, erasure.Snapshot(erasure.Automatic, v, v.Snapshot(ref.ID), unneededReason))
	}
	return out
}

func (s *state) unneededSnapshots(existing map[string]*storage.Volume, ofRun func(*storage.Snapshot) bool) (out []storage.SnapshotRef) {
	needed := s.neededSnapshots(existing)
	for id, v := range existing {
		for i := range v.Snapshots {
			x := &v.Snapshots[i]
			if ref := (storage.SnapshotRef{Volume: id, ID: x.ID}); x.Purpose == storage.ForBackup && x.Listed() &&
				v.State == storage.Ready && v.CreatingSnapshot() == nil && !needed[ref] && !ofRun(x) {
				out = append(out, ref)
			}
		}
	}
	return out
}

func (s *state) neededSnapshots(existing map[string]*storage.Volume) map[storage.SnapshotRef]bool {
	needed := map[storage.SnapshotRef]bool{}
	for _, x := range s.Series {
		needed[storage.SnapshotRef{Volume: x.Volume, ID: x.Base.Snapshot}] = true
	}
	for _, j := range s.unfinished() {
		needed[storage.SnapshotRef{Volume: j.Subject, ID: j.Snapshot}] = true
		if v := existing[j.Subject]; v != nil {
			if own := v.SnapshotNamed(j.snapshotName()); own != nil {
				needed[storage.SnapshotRef{Volume: j.Subject, ID: own.ID}] = true
			}
		}
	}
	return needed
}
