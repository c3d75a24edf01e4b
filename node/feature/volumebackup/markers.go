package volumebackup

import (
	"cmp"
	"context"
	"errors"

	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// markers holds what a step needs to coordinate with the other clusters of its repository.
type markers struct {
	// Reader identifies the job of a verification or a restore. Without it, the step leaves no marker.
	Reader repo.Reader `json:"reader,omitzero"`
	// EndedJobs lists the finished jobs of this cluster for a removal. A job that was stopped has not
	// released its marker.
	EndedJobs []string `json:"ended_jobs,omitempty"`
}

func (r *runner) markersFor(kind stepKind) (m markers) {
	switch kind {
	case stepVerify, stepRestore:
		m.Reader = repo.Reader{Cluster: r.Self().Cluster, Job: r.id}
	case stepRemove:
		s, _ := r.state() // problems reports the error
		for _, j := range s.Jobs {
			if j.State.Finished() {
				m.EndedJobs = append(m.EndedJobs, j.ID)
			}
		}
	}
	return m
}

// marked calls read while a marker protects the step's backup. The marker stays if the step will be
// repeated.
func (x *execution) marked(ctx context.Context, t *repo.Transfer, read func(context.Context, *repo.Transfer) error) (err error) {
	if x.Reader.Job != "" {
		stop := t.Mark(ctx, x.Backup, x.Reader)
		defer func() { stop(err == nil || errors.As(err, new(*repo.Damage)) || errors.Is(err, repo.ErrNotFound)) }()
	}
	err = read(ctx, t)
	if x.result.Noticed == nil && !errors.As(err, new(*repo.Damage)) {
		return err
	}
	// The objects are not damaged if the backup was removed meanwhile, because the marker had no effect.
	_, gone := t.Manifest(ctx, x.Backup)
	return cmp.Or(gone, err)
}
