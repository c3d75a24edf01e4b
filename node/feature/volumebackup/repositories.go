package volumebackup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

const (
	// RepositoryPrefix starts the key of a repository's setting. The repository's name follows.
	RepositoryPrefix = settings.SealedPrefix + "backup.repository."
	maxRepositories  = 16
	addHelp          = "clusteradm backup repository add --help"
)

// repository is a repository in the cluster state.
type repository struct {
	publicPart
	version uint64
	sealed  settings.Sealed
	// The following fields are set by unseal.
	secrets secrets
	wrapped map[string][]byte // has the wrapped secrets, by the ID of a key command's secret
}

// publicPart is the part of a repository's setting that is not sealed.
type publicPart struct {
	api.Repository
	wrapping
}

// sealedPart is the sealed part of a repository's setting. Only one of its fields is set.
type sealedPart struct {
	secrets
	Wrapped map[string][]byte `json:"wrapped,omitempty"`
}

// secrets holds what a step needs to open a repository. The passphrase is not stored.
type secrets struct {
	Store  objectstore.Config `json:"store,omitzero"`
	Access repo.Access        `json:"access,omitzero"`
}

func (b *Backups) repositories() (out []*repository) {
	b.Cluster().Read(func(v machines.View) {
		for _, key := range v.Settings.KeysWithPrefix(RepositoryPrefix) {
			value, _ := v.Settings.Get(key)
			sealed, ok := v.Settings.GetSealed(key)
			if r := (&repository{version: value.Version, sealed: sealed}); ok && json.Unmarshal(sealed.Public, &r.publicPart) == nil {
				out = append(out, r)
			}
		}
	})
	return out
}

func (b *Backups) repository(name string) (*repository, error) {
	for _, r := range b.repositories() {
		if r.Name == name {
			return r, nil
		}
	}
	return nil, api.Errorf(api.CodeNotFound, "clusteradm backup repository list", "backup repository %.80q not found", name)
}

// unseal returns a repository with its secrets.
func (b *Backups) unseal(ctx context.Context, name string) (*repository, error) {
	r, err := b.repository(name)
	if err != nil {
		return nil, err
	}
	// This node may not have received the current sealing key yet, and a key command may recover.
	return r, corejob.Temporary(b.openSecrets(ctx, r))
}

func (b *Backups) openSecrets(ctx context.Context, r *repository) error {
	var part sealedPart
	if err := b.Keys.OpenSetting(ctx, RepositoryPrefix+r.Name, r.sealed, &part); err != nil {
		return err
	}
	r.secrets, r.wrapped = part.secrets, part.Wrapped
	if len(r.wrapped) == 0 {
		return nil
	}
	return b.unwrap(ctx, r)
}

func (b *Backups) listRepositories(status.View) (out []api.Repository) {
	for _, r := range b.repositories() {
		out = append(out, r.Repository)
	}
	return out
}

func (b *Backups) showRepository(_ context.Context, _ api.Principal, req api.ByName) (api.Repository, error) {
	r, err := b.repository(req.Name)
	if err != nil {
		return api.Repository{}, err
	}
	return r.Repository, nil
}

// newRepository validates a request.
func (b *Backups) newRepository(q api.RepositoryAdd) (*repository, error) {
	r := &repository{}
	r.Repository = api.Repository{Name: q.Name, Location: q.Location, Region: q.Region,
		Proxy: q.Proxy, VirtualHosted: q.VirtualHosted,
		Nodes: slices.Compact(slices.Sorted(slices.Values(q.Nodes)))}
	r.secrets.Store = objectstore.Config{Location: q.Location, AccessKey: q.AccessKey, SecretKey: q.SecretKey,
		Region: q.Region, CA: q.CA, SessionToken: q.SessionToken, Proxy: q.Proxy, VirtualHosted: q.VirtualHosted}
	if q.Name == "" || q.Name != fsm.PlainName(q.Name) {
		return nil, fmt.Errorf("invalid name %.80q: must be 1 to 64 letters, digits, '-', '_' and '.', "+
			"start with a letter or digit, and not end with '-'", q.Name)
	}
	if q.Passphrase != "" && len(q.Passphrase) < savefile.MinPassphrase {
		return nil, fmt.Errorf("the passphrase is too short: it must have at least %d bytes", savefile.MinPassphrase)
	}
	for _, node := range r.Nodes {
		if rec, known := b.Record(node); !known || !rec.Roles.Storage {
			return nil, fmt.Errorf("%.80q is not a storage node of this cluster", node)
		}
	}
	for _, own := range []string{b.Config.DataDir, b.Config.RunDir, b.Config.VolumeDir()} {
		if filepath.IsAbs(q.Location) && savefile.Within(q.Location, own) {
			return nil, fmt.Errorf("the directory is inside %s, so the backups would be lost together with the node's state", own)
		}
	}
	_, err := objectstore.New(r.secrets.Store)
	return r, err
}

func (b *Backups) addRepository(ctx context.Context, _ api.Principal, q api.RepositoryAdd) (api.Repository, error) {
	r, err := b.newRepository(q)
	if err != nil {
		return api.Repository{}, api.Errorf(api.CodeUsage, addHelp, "add a backup repository: %v", err)
	}
	old, _ := b.repository(r.Name) // takeOver reports the error
	if q.Replace {
		if err := b.takeOver(ctx, r, q.Passphrase); err != nil {
			return api.Repository{}, err
		}
	}
	if err := b.checkUnique(r); err != nil {
		return api.Repository{}, b.compareRepository(ctx, r, q.Passphrase, api.AsError(err))
	}
	if q.Existing {
		if err := b.requireExisting(ctx, r); err != nil {
			return api.Repository{}, err
		}
	}
	created, err := b.connect(ctx, r, q.Passphrase, q.Existing)
	if err != nil {
		return api.Repository{}, err
	}
	if err := b.wrapNew(ctx, r); err != nil {
		return api.Repository{}, err
	}
	if err := b.storeRepository(ctx, r); err != nil {
		return api.Repository{}, err
	}
	b.Event("backup.repository-added", "backup repository "+r.Name+" was configured", map[string]any{"repository": r.Name})
	r.Created = created
	return r.Repository, b.reviewMove(ctx, old, r)
}

// reviewMove requests a review of a repository whose location has changed, because the new location may have an
// older copy. The argument old is nil for a new repository.
func (b *Backups) reviewMove(ctx context.Context, old, r *repository) error {
	if old == nil || old.Location == r.Location {
		return nil
	}
	return b.update(ctx, func(s *state) error {
		s.reviewRepository(r.Name)
		return nil
	})
}

// takeOver makes r the successor of the stored repository with its name. If the stored key is locked,
// the passphrase has to unlock the repository again.
func (b *Backups) takeOver(ctx context.Context, r *repository, passphrase string) error {
	old, err := b.unseal(ctx, r.Name)
	_, locked := errors.AsType[lockedError](err)
	switch {
	case locked && (passphrase != "" || !old.Encrypted):
		r.secrets.Access.UUID = old.UUID
	case err != nil:
		return err
	case passphrase != "":
		return api.Errorf(api.CodeUsage, "omit the passphrase", "the passphrase of a repository cannot be replaced")
	default:
		r.secrets.Access = old.secrets.Access
	}
	r.version, r.ExposedTo = old.version, old.lastExposure()
	return nil
}

// checkUnique returns an error if a new repository is already known or is one too many. Under a
// second name, a removal could run concurrently with a job that needs the backup.
func (b *Backups) checkUnique(r *repository) error {
	if r.version != 0 {
		return nil
	}
	all := b.repositories()
	for _, other := range all {
		if other.Name == r.Name || other.UUID == r.UUID {
			return api.Errorf(api.CodeExists, "to change its settings, repeat the command with that name and --replace",
				"backup repository %s already exists at %s", other.Name, other.Location)
		}
	}
	if len(all) >= maxRepositories {
		return api.Errorf(api.CodeRefused, "clusteradm backup repository list",
			"the cluster has reached its limit of %d backup repositories", maxRepositories)
	}
	return nil
}

// connect unlocks or creates a repository unless its key is known, and checks that its nodes can open it.
// If existing is set, the caller does not accept a new repository.
func (b *Backups) connect(ctx context.Context, r *repository, passphrase string, existing bool) (created bool, err error) {
	nodes, err := b.onlineNodes(ctx, r)
	if err != nil {
		return false, err
	}
	if r.version == 0 || passphrase != "" {
		result, err := b.runStep(ctx, nodes[0], "", r, step{Kind: stepInit, Passphrase: passphrase}, nil)
		if corejob.IsRefusal(err) {
			next := "use --passphrase-file as when the repository was created"
			if !existing {
				next += ", or choose an empty location"
			}
			return false, api.Errorf(api.CodeRefused, next, "%v", err)
		} else if err != nil {
			return false, err
		}
		r.secrets.Access, created = result.Access, result.Created
	}
	r.UUID, r.Encrypted = r.secrets.Access.UUID, len(r.secrets.Access.Key) > 0
	errs := make([]error, len(nodes))
	var checks sync.WaitGroup
	for i, node := range nodes {
		checks.Go(func() { _, errs[i] = b.runStep(ctx, node, "", r, step{Kind: stepCheck}, nil) })
	}
	checks.Wait()
	if err := cmp.Or(errs...); err != nil {
		e := api.AsError(err)
		return false, api.Errorf(e.Code, e.Next+", or name the nodes that can with --node", "%s", e.Message)
	}
	return created, nil
}

func (b *Backups) storeRepository(ctx context.Context, r *repository) error {
	part := sealedPart{Wrapped: r.wrapped}
	if len(r.wrapped) == 0 {
		part.secrets = r.secrets
	}
	value, err := b.Keys.SealSetting(ctx, RepositoryPrefix+r.Name, r.publicPart, part)
	if err != nil {
		return err
	}
	b.configuring.Lock()
	defer b.configuring.Unlock()
	if err := b.checkUnique(r); err != nil {
		return err
	}
	_, err = b.Apply(ctx, settings.Set{Key: RepositoryPrefix + r.Name, Value: value, Version: r.version})
	return err
}

func (b *Backups) removeRepository(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	b.configuring.Lock()
	defer b.configuring.Unlock()
	r, err := b.repository(req.Name)
	if err != nil {
		return api.Done{}, err
	}
	if err := b.RefuseRemoval(r.Name); err != nil {
		return api.Done{}, err
	}
	if err := b.update(ctx, func(s *state) error { return s.forget(r.Name) }); err != nil {
		return api.Done{}, err
	}
	res, err := b.Apply(ctx, settings.Delete{Key: RepositoryPrefix + r.Name, Version: r.version})
	text := fmt.Sprintf("backup repository %s was removed; its backups stay in %s", r.Name, r.Location)
	if err == nil {
		b.Event("backup.repository-removed", text, map[string]any{"repository": r.Name})
	}
	return httpapi.Done(res, err, text)
}
