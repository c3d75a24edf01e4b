package volumebackup

import (
	"context"
	"errors"

	"github.com/blockhouse-san/blockhouse/internal/objectstore"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// stepFind fails if the location has no repository.
const stepFind stepKind = "find"

// find implements stepFind. It leaves all other errors to the step that opens the repository.
func find(ctx context.Context, store objectstore.Store) error {
	if _, err := repo.Open(ctx, store, repo.Access{}); errors.Is(err, repo.ErrNoRepository) {
		return err
	}
	return nil
}

// requireExisting returns an error if the location of a new record has no repository.
func (b *Backups) requireExisting(ctx context.Context, r *repository) error {
	nodes, err := b.onlineNodes(ctx, r)
	if err == nil {
		_, err = b.runStep(ctx, nodes[0], "", r, step{Kind: stepFind}, nil)
	}
	return err
}

// Catalog returns all backups in a repository, with the damage that this cluster knows of.
func (b *Backups) Catalog(ctx context.Context, repository string) (repo.Catalog, error) {
	return b.query(ctx, repository, step{Kind: stepList})
}
