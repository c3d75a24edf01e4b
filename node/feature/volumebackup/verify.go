package volumebackup

import (
	"context"
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

func (b *Backups) verify(ctx context.Context, _ api.Principal, req api.OfBackup[api.BackupVerify]) (api.BackupJob, error) {
	q := req.Body
	j, _, err := b.jobOn(ctx, req.Name, req.ID, api.TaskBackupVerify, q.BackupOptions, "")
	if err != nil {
		return api.BackupJob{}, err
	}
	return b.enqueue(ctx, j)
}

func (r *runner) runVerify(ctx context.Context) (outcome, error) {
	j := r.current
	result, err := r.step(ctx, step{Kind: stepVerify, Backup: j.Backup})
	text := fmt.Sprintf("backup %s is intact (checked %s in a chain of %d)", j.Backup, status.Bytes(result.Progress.Size),
		len(result.Chain))
	return outcome{text, func(s *state) { s.clearDamage(j.Repository, result.Chain...) }}, err
}

// verify reads and checks the backup of a step.
func (x *execution) verify(ctx context.Context, t *repo.Transfer) error {
	chain, err := t.Chain(ctx, x.Backup)
	if err != nil {
		return err
	}
	if x.Alone {
		chain = chain[len(chain)-1:]
	}
	for _, m := range chain {
		x.result.Chain = append(x.result.Chain, m.ID)
	}
	return t.Verify(ctx, chain, x.Checkpoint)
}
