package volumebackup

import (
	"context"
	"fmt"
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

func (b *Backups) verify(req *http.Request) (any, error) {
	q, err := httpapi.Decode[api.BackupVerify](req)
	if err != nil {
		return nil, err
	}
	j, _, err := b.jobOn(req, api.TaskBackupVerify, q.BackupOptions, "")
	if err != nil {
		return nil, err
	}
	return b.enqueue(req.Context(), j)
}

func (r *runner) runVerify(ctx context.Context) (outcome, error) {
	j := r.current
	result, err := r.step(ctx, step{Kind: stepVerify, Backup: j.Backup})
	text := fmt.Sprintf("backup %s is intact (checked %s in a chain of %d)", j.Backup, status.Bytes(result.Progress.Size),
		len(result.Chain))
	return outcome{text, func(s *state) { s.clearDamage(j.Repository, result.Chain...) }}, err
}
