package volumebackup

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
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

// Catalog returns at least the selected backups of a repository, with the damage that this cluster knows of. It has
// no time limit, and calls progressed whenever it has advanced.
func (b *Backups) Catalog(ctx context.Context, repository string, selected repo.Selection, progressed func()) (repo.Catalog, error) {
	s, err := b.state()
	if err != nil {
		return nil, err
	}
	list := step{Kind: stepList}
	if s.keyed {
		selected.Complete = slices.AppendSeq(slices.Clone(selected.Complete), maps.Keys(s.damageIn(repository)))
		list.Select = &selected
	}
	return b.longQuery(ctx, repository, list, progressed)
}

// RepositoriesIn returns the repositories in the settings of a cluster, by name.
func RepositoriesIn(s *settings.State) map[string]api.Repository {
	out := map[string]api.Repository{}
	for key, v := range s.Values {
		var sealed settings.Sealed
		var r publicPart
		if strings.HasPrefix(key, RepositoryPrefix) && json.Unmarshal([]byte(v.Value), &sealed) == nil &&
			json.Unmarshal(sealed.Public, &r) == nil {
			out[r.Name] = r.Repository
		}
	}
	return out
}
