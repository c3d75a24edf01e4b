package volumebackup

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// salvagePass is the pass of a restore that continues past damage (repo.Salvage).
type salvagePass string

const (
	passSkip       salvagePass = "skip"       // restores what is intact, and lists the rest
	passSubstitute salvagePass = "substitute" // fills the listed ranges from older backups
)

// admitDamage refuses a backup whose own manifest is unreadable. Other known damage is no reason to
// refuse, because the restore may not need the damaged object.
func admitDamage(j *job, e *repo.Entry, skipDamaged bool) error {
	if e.Damage != nil && e.Volume.Size == 0 {
		return damaged(j.Repository, e.Damage)
	}
	if skipDamaged {
		j.Pass = passSkip
	}
	return nil
}

// fillTarget writes the job's backup to its volume. Afterward, r.current.Loss lists what could not be read.
func (r *runner) fillTarget(ctx context.Context, primary string) error {
	for {
		j := r.current
		s := step{Kind: stepRestore, Backup: j.Backup, Volume: j.Target}
		if j.Pass != "" {
			s.Salvage = &repo.Salvage{Loss: r.loss, Substitute: j.Pass == passSubstitute}
		}
		result, err := r.step(ctx, s, primary)
		if found, ok := errors.AsType[damageError](err); ok && j.Pass == "" {
			next := advice.Run("backup restore %s %s %s", j.Repository, j.Backup, j.Volume)
			if j.Replace != nil {
				next = recovery.Command(j.Volume, j.Repository+"/"+j.Backup)
			}
			next = "to restore the rest and list the lost ranges, run " + next + " --skip-damaged"
			return damageError{failure(next, "%v", found.damage), found.damage}
		}
		substitute := j.Pass == passSkip && result.Progress.Loss != nil
		if err != nil || !substitute && result.Noticed == nil {
			return err
		}
		err = r.commit(ctx, func(s *state, j *job) {
			s.recordDamage(j.Repository, result.Noticed)
			if substitute {
				j.Pass, j.Checkpoint, j.Loss = passSubstitute, 0, result.Progress.Loss
			}
		})
		if err != nil || !substitute {
			return err
		}
		r.checkpoint, r.loss = 0, r.current.Loss
	}
}

// endWrites records that the job's volume is filled, and whether data was lost. Hosts cannot use it yet.
func (r *runner) endWrites(ctx context.Context) error {
	j := r.current
	_, err := r.Apply(ctx, storage.LoadChange{UUID: j.Target, Step: storage.LoadFill, Now: r.Clock.Wall(), Damaged: j.Loss != nil})
	return corejob.Temporary(err)
}

// lossNote returns the end of the result of a restore that has lost data.
func (j *job) lossNote(volume string) string {
	return fmt.Sprintf("; %s could not be read, and may hold older data or zeroes; to let hosts use the volume, run %s",
		status.Bytes(j.Loss.Bytes), advice.Run("volume accept %s", volume))
}

// restore fills the volume of a step.
func (x *execution) restore(ctx context.Context, t *repo.Transfer) error {
	chain, err := t.RestorableChain(ctx, x.Backup)
	if err != nil {
		return err
	}
	dst, err := x.worker.Load(ctx, x.Volume)
	if err != nil {
		return fmt.Errorf("open the new volume: %w", err)
	}
	defer dst.Close()
	t.Salvage = x.Salvage
	err = t.Restore(ctx, chain, dst, x.Checkpoint)
	x.result.Noticed = t.Noticed()
	return err
}

// damageProblem returns the problem of a damaged backup. Its command deletes nothing, because the
// backup may be the last one.
func damageProblem(d knownDamage) api.Problem {
	p := api.Problem{Severity: api.HealthDegraded, Code: api.ProblemBackupDamaged, Kind: "backup", Name: d.Repository + "/" + d.Backup,
		What:  fmt.Sprintf("backup %s in %s and the backups that depend on it may not be restored completely", d.Backup, d.Repository),
		Cause: d.Object + ": " + d.Problem,
		Action: "replace the object from a copy and verify the backup; or restore what you need with --skip-damaged, " +
			"take a new backup, and only then run " + advice.Run("backup remove %s %s --dependents", d.Repository, d.Backup),
		Command: advice.Run("backup restore %s %s NEW --skip-damaged", d.Repository, d.Backup)}
	if strings.HasSuffix(d.Object, "/"+d.Backup) { // without its manifest, only the later backups can be restored
		p.Command = advice.Run("backup list %s", d.Repository)
	}
	return p
}
