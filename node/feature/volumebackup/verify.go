package volumebackup

import (
	"context"
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/status"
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
