package volumebackup

import (
	"context"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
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
	j, _, err := b.jobOn(ctx, req.Name, req.ID, api.TaskBackupRemove, api.BackupOptions{}, "")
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
	return b.enqueue(ctx, j)
}

func (r *runner) runRemove(ctx context.Context) (outcome, error) {
	paused := false
	r.Cluster().Read(func(v machines.View) { paused = leader.ErasurePauseIn(v) != nil })
	if paused && r.current.Scope == scopeExpired { // the schedule's next run removes these backups too
		return outcome{text: "no backup was removed, because automatic erasure is paused"}, nil
	}
	if err := r.selectBackups(ctx); err != nil || len(r.current.Remove) == 0 {
		return outcome{text: "no backup had to be removed"}, err
	}
	j := r.current
	for _, s := range j.removalSteps() {
		if _, err := r.step(ctx, s); err != nil {
			return outcome{}, err
		}
	}
	text := "removed backup " + j.Remove[0]
	if len(j.Remove) > 1 {
		text = fmt.Sprintf("removed %d backups", len(j.Remove))
	}
	return outcome{text, func(s *state) {
		s.clearDamage(j.Repository, j.Remove...)
		for _, x := range s.Series {
			if x.Repository == j.Repository && slices.Contains(j.Remove, x.Base.Backup) {
				x.Base = base{}
			}
		}
	}}, nil
}

// selectBackups commits the backups that the job removes, unless an earlier attempt has done so. A backup
// cannot be selected again once its manifest has been deleted.
func (r *runner) selectBackups(ctx context.Context) error {
	for len(r.current.Remove) == 0 {
		c, err := r.catalog(ctx, step{Kind: stepList, Backup: r.current.Backup})
		if err != nil {
			return err
		}
		s, err := r.state()
		if err != nil {
			return err
		}
		ids, err := r.current.selectRemovals(c, r.Self().Cluster, s.readers(r.current.Repository))
		if err != nil || len(ids) == 0 {
			return err
		}
		var reader string
		if err := r.commit(ctx, func(s *state, j *job) { reader = s.beginRemoval(j, ids) }); err != nil {
			return err
		}
		if reader == "" || r.current.Scope == scopeExpired {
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

// selectRemovals returns the backups that the job removes, each before its parent. A backup that is being
// read does not expire, so a long restore delays neither the schedule nor the volume's next backup.
func (j *job) selectRemovals(c repo.Catalog, clusterID string, readers map[string]*job) ([]string, error) {
	switch e := c.Find(j.Backup); {
	case j.Scope == scopeExpired:
		return c.Expired(func(e repo.Entry) bool {
			return e.Cluster == clusterID && e.Schedule == j.Policy.Schedule && e.Volume.UUID == j.Subject && readers[e.ID] == nil
		}, j.Policy.Keep, j.Backup), nil
	case j.Scope == scopeAbandoned && (e == nil || !e.Incomplete):
		return nil, nil
	case e == nil:
		return []string{j.Backup}, nil
	}
	ids := c.WithDependents(j.Backup)
	if len(ids) > 1 && j.Scope != scopeDependents {
		return nil, failure("to remove them too, repeat the command with --dependents",
			"incremental backups depend on backup %s: %d in all, up to %s", j.Backup, len(ids)-1, ids[0])
	}
	return ids, nil
}

// removalSteps returns the steps that remove the selected backups. Expired backups may be the last
// restorable ones. They are therefore removed only if the newest backup's chain has all its objects,
// and if the schedule verifies its backups, only after that whole chain has been read.
func (j *job) removalSteps() []step {
	remove := step{Kind: stepRemove, Remove: j.Remove}
	if j.Scope == scopeExpired {
		remove.Backup = j.Backup
		if j.Verify {
			return []step{{Kind: stepVerify, Backup: j.Backup}, remove}
		}
	}
	return []step{remove}
}
