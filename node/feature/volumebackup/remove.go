package volumebackup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// removalScope selects the backups that a job removes.
type removalScope string

const (
	scopeOne        removalScope = "one"        // the job's backup, unless others depend on it
	scopeDependents removalScope = "dependents" // the job's backup and all that depend on it
	scopeAbandoned  removalScope = "abandoned"  // the job's backup, if it is incomplete
	scopeExpired    removalScope = "expired"    // what the job's policy no longer keeps
)

func (b *Backups) remove(ctx context.Context, _ api.Principal, req api.OfBackup[api.BackupRemove]) (api.BackupJob, error) {
	q := req.Body
	j, e, err := b.jobOn(ctx, req.Name, req.ID, api.TaskBackupRemove, api.BackupOptions{}, "")
	if err != nil {
		return api.BackupJob{}, err
	}
	s, err := b.state()
	if err != nil {
		return api.BackupJob{}, err
	}
	for _, other := range s.unfinished() {
		if other.Kind == api.TaskBackup && other.Backup == j.Backup {
			return api.BackupJob{}, api.Errorf(api.CodeConflict, advice.Run("backup job stop %s", other.ID),
				"backup %s is being written", j.Backup)
		}
	}
	j.Scope = scopeOne
	if q.Dependents {
		j.Scope = scopeDependents
	}
	j.Incarnation = new(b.Life())
	warning, err := b.checkOwner(ctx, j.Repository, e, q)
	if err != nil {
		return api.BackupJob{}, err
	}
	doc, err := b.enqueue(ctx, j)
	doc.Warning = warning
	return doc, err
}

// checkOwner refuses to remove the backup on which another cluster builds its next backup, and returns a
// warning for that cluster's other backups. A damaged backup is of no use to that cluster (SAFETY §10.15).
func (b *Backups) checkOwner(ctx context.Context, repository string, e *repo.Entry, q api.BackupRemove) (warning string, err error) {
	if e.Cluster == "" || e.Cluster == b.Self().Cluster || e.Damage != nil || q.OtherCluster {
		return "", nil
	}
	c, err := b.query(ctx, repository, step{Kind: stepList, Backup: e.ID})
	if err != nil {
		return "", err
	}
	newest := c.Newest(e.Cluster, e.Volume.UUID)
	if newest != nil && (newest.ID == e.ID || q.Dependents && slices.Contains(c.WithDependents(e.ID), newest.ID)) {
		return "", failure("remove the backup on that cluster, or repeat the command with --other-cluster if that cluster "+
			"no longer writes backups", "backup %s belongs to cluster %s, which may still be adding to its chain", e.ID, e.Cluster)
	}
	return fmt.Sprintf("backup %s belongs to another cluster (%s)", e.ID, e.Cluster), nil
}

const (
	nothingRemoved = "no backup had to be removed"
	// minCleanupFailures and minCleanupTime determine when an automatic removal that keeps failing gives
	// up, so that the volume's next backup can start.
	minCleanupFailures = 3
	minCleanupTime     = time.Minute
)

// removalProgress is what a removal knows between its attempts on one leader.
type removalProgress struct {
	// checked is set when the retention needs no further verification.
	checked bool
	// interrupted is the backup at which the attempt that came furthest has failed.
	interrupted string
	// complete is set when an attempt has left no backup partly deleted.
	complete bool
}

// noteFailure records that an attempt to remove the backups in selected has failed at the backup id. Each
// attempt starts at the beginning, so it may fail before the backup that is partly deleted.
func (p *removalProgress) noteFailure(selected []string, id string) {
	if slices.Index(selected, id) > slices.Index(selected, p.interrupted) {
		p.interrupted = id
	}
}

func (r *runner) runRemove(ctx context.Context) (out outcome, err error) {
	scope := r.current.Scope
	if scope == scopeExpired {
		out, err = r.runRetention(ctx)
	} else {
		out, err = r.removeNamed(ctx)
	}
	if err == nil || ctx.Err() != nil || corejob.IsRefusal(err) || errors.Is(err, corejob.ErrEnded) {
		return out, err
	}
	repeatedLater := scope == scopeExpired || scope == scopeAbandoned
	if repeatedLater && keepsFailing(r.run.Status(), r.Clock.Wall()) {
		e := httpapi.Error(err)
		return out, failure(e.Next, "%s", e.Message)
	}
	return out, err
}

// keepsFailing reports whether a cleanup with the given status must give up after another failure.
func keepsFailing(s corejob.Status, now time.Time) bool {
	return s.Failure != nil && s.Failures >= minCleanupFailures && now.Sub(s.FailingSince) >= minCleanupTime
}

// removeNamed removes the job's backup, and its dependents if the scope includes them. A recovered cluster
// state may have a job that the user has stopped since, and whose backup has got new dependents (SAFETY §10.19).
func (r *runner) removeNamed(ctx context.Context) (outcome, error) {
	if j := &r.current; j.Incarnation != nil && *j.Incarnation != r.Life() {
		return outcome{}, failure("repeat the command if you still want to remove the backup",
			"a restore of the cluster state, a forced quorum or a tiebreak has interrupted the removal of backup %s", j.Backup)
	}
	if err := r.selectBackups(ctx); err != nil || len(r.current.Remove) == 0 {
		return outcome{text: nothingRemoved}, err
	}
	out, _, err := r.removeSelected(ctx)
	return out, err
}

// removeSelected deletes the backups that the job has selected, and returns the IDs of those that are gone.
// A retention deletes nothing if the newest chain is missing an object, and leaves the backups that
// another cluster is reading to its next run.
func (r *runner) removeSelected(ctx context.Context) (out outcome, removed []string, err error) {
	j := r.current
	s := step{Kind: stepRemove, Remove: j.Remove}
	if j.Scope == scopeExpired {
		s.Backup = j.Backup
	}
	result, err := r.step(ctx, s)
	if err != nil && (result.InUse == nil || j.Scope != scopeExpired) {
		r.removal.noteFailure(j.Remove, result.Removing)
		return outcome{}, nil, err
	}
	r.removal.interrupted, r.removal.complete = "", true
	removed = slices.DeleteFunc(slices.Clone(j.Remove), func(id string) bool {
		return result.InUse != nil && slices.Contains(result.InUse.Left, id)
	})
	text := fmt.Sprintf("removed %d backups", len(removed))
	if len(removed) == 1 {
		text = "removed backup " + removed[0]
	}
	if result.Versioned {
		text += ", but the bucket keeps versions, so only its lifecycle rule for noncurrent versions frees the space"
	}
	if result.InUse != nil {
		text += fmt.Sprintf("; %d wait for the next run, because %v", len(result.InUse.Left), result.InUse)
	}
	return outcome{text, func(s *state) {
		s.clearDamage(j.Repository, removed...)
		for _, x := range s.seriesWhere(func(x *series) bool { return x.Repository == j.Repository && slices.Contains(removed, x.Base.Backup) }) {
			x.Base = base{}
		}
	}}, removed, nil
}

// remove implements stepRemove.
func (x *execution) remove(ctx context.Context, t *repo.Transfer) error {
	if x.Backup != "" {
		if err := t.CheckComplete(ctx, x.Backup); err != nil {
			return err
		}
	}
	err := t.RemoveUnread(ctx, x.Remove, x.Backup != "", x.EndedJobs)
	if interrupted, ok := errors.AsType[*repo.Interrupted](err); ok {
		x.result.Removing = interrupted.Backup
	}
	return err
}

// trackInterrupted remembers the backup that the finished removal j may have left without its manifest, so
// that a later cleanup deletes its parts. The argument id is empty if there is no such backup.
func (s *state) trackInterrupted(j *job, id string) {
	if id == "" || j.Subject == "" {
		return
	}
	if x := s.seriesOf(j); len(x.Abandoned) < maxAbandoned && !slices.Contains(x.Abandoned, id) {
		x.Abandoned = append(x.Abandoned, id)
	}
}

// trackSelected remembers the selection of a removal that ends early. After a stop or a change of the leader,
// only the repository shows which of those backups is partly deleted, and it may be unavailable now.
func (s *state) trackSelected(j *job) {
	if len(j.Remove) == 0 || j.Subject == "" {
		return
	}
	x := s.seriesOf(j)
	for _, id := range j.Remove {
		if len(x.Selected) < maxSelected && !slices.Contains(x.Selected, id) {
			x.Selected = append(x.Selected, id)
		}
	}
}

// resolveSelected passes the partly deleted backups among series.Selected on to a cleanup, and forgets the
// others. The catalog must have all incomplete backups of the job's volume.
func (s *state) resolveSelected(j *job, c repo.Catalog) {
	x := s.findSeries(j.Repository, j.Subject)
	if x == nil {
		return
	}
	for _, e := range c {
		if e.Incomplete && slices.Contains(x.Selected, e.ID) {
			s.trackInterrupted(j, e.ID)
		}
	}
	x.Selected = nil
}

// selectBackups commits the backups that the job removes, unless an earlier attempt has done so. A backup
// cannot be selected again once its manifest has been deleted.
func (r *runner) selectBackups(ctx context.Context) error {
	for len(r.current.Remove) == 0 {
		c, err := r.catalog(ctx, step{Kind: stepList, Backup: r.current.Backup})
		if err != nil {
			return err
		}
		ids, err := r.current.selectRemovals(c)
		if err != nil || len(ids) == 0 {
			return err
		}
		var reader string
		if err := r.commit(ctx, func(s *state, j *job) { reader = s.beginRemoval(j, ids) }); err != nil {
			return err
		}
		if reader == "" {
			continue
		}
		err = r.run.Wait(mustFinishFirst(reader), func() error {
			_, err := r.Await(ctx, reader, nil)
			return err
		})
		if err != nil {
			return corejob.Temporary(err)
		}
	}
	return nil
}

// selectRemovals returns the job's backup and those that depend on it, each before its parent.
func (j *job) selectRemovals(c repo.Catalog) ([]string, error) {
	e := c.Find(j.Backup)
	switch {
	case j.Scope == scopeAbandoned && (e == nil || !e.Incomplete):
		return nil, nil
	case e == nil:
		return []string{j.Backup}, nil
	}
	for _, other := range c {
		if other.MayReturn() && e.ManifestDamage() == nil {
			return nil, failure("repeat the command later, or first run "+advice.Run("backup remove %s %s", j.Repository, other.ID),
				"backup %s may depend on backup %s: %s", other.ID, j.Backup, other.Damage.Problem)
		}
	}
	ids := c.WithDependents(j.Backup)
	if len(ids) > 1 && j.Scope != scopeDependents {
		return nil, failure("to remove them too, repeat the command with --dependents",
			"incremental backups depend on backup %s: %d in all, up to %s", j.Backup, len(ids)-1, ids[0])
	}
	return ids, nil
}
