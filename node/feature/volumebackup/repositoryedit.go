package volumebackup

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/volume/objectstore"
)

// editRepository changes how the cluster reaches a repository. It stores the new settings only after every
// online node has found the same repository with them. Unfinished jobs continue at the new location.
func (b *Backups) editRepository(ctx context.Context, _ api.Principal, req api.Named[api.RepositoryEdit]) (api.Repository, error) {
	old, err := b.unseal(ctx, req.Name)
	if err != nil {
		return api.Repository{}, err
	}
	var r *repository
	q, err := editedRepository(old, req.Body)
	if err == nil {
		r, err = b.newRepository(q)
	}
	if err != nil {
		return api.Repository{}, api.Errorf(api.CodeUsage, "clusteradm backup repository edit --help",
			"edit backup repository %s: %v", old.Name, err)
	}
	if r.secrets.Store == old.secrets.Store && slices.Equal(r.Nodes, old.Nodes) {
		old.Changed = new(false)
		return old.Repository, nil
	}
	r.secrets.Access, r.version, r.ExposedTo = old.secrets.Access, old.version, old.lastExposure()
	if _, err := b.connect(ctx, r, "", true); err != nil {
		return api.Repository{}, err
	}
	if err := b.wrapNew(ctx, r); err != nil {
		return api.Repository{}, err
	}
	if err := b.storeRepository(ctx, r); err != nil {
		return api.Repository{}, err
	}
	b.Event("backup.repository-added", "backup repository "+r.Name+" was edited", map[string]any{"repository": r.Name})
	r.Changed = new(true)
	return r.Repository, b.reviewMove(ctx, old, r)
}

// editedRepository returns the request that would add a repository with the changes of an edit. The stored keys
// for S3 are never kept for another server or proxy.
func editedRepository(old *repository, e api.RepositoryEdit) (api.RepositoryAdd, error) {
	was := old.secrets.Store
	location := *cmp.Or(e.Location, &was.Location)
	kept := was
	if moved := (objectstore.Config{Location: location}); moved.IsDirectory() {
		kept = moved
	}
	if e.AccessKey != nil && (*e.AccessKey != was.AccessKey || e.SecretKey == nil || *e.SecretKey != was.SecretKey) {
		kept.SessionToken = "" // a token belongs to its keys
	}
	q := api.RepositoryAdd{Name: old.Name, Location: location, Nodes: *cmp.Or(e.Nodes, &old.Nodes),
		AccessKey: *cmp.Or(e.AccessKey, &kept.AccessKey), SecretKey: *cmp.Or(e.SecretKey, &kept.SecretKey),
		SessionToken: *cmp.Or(e.SessionToken, &kept.SessionToken), Region: *cmp.Or(e.Region, &kept.Region),
		CA: *cmp.Or(e.CA, &kept.CA), Proxy: *cmp.Or(e.Proxy, &kept.Proxy), VirtualHosted: *cmp.Or(e.VirtualHosted, &kept.VirtualHosted)}
	elsewhere := serverOf(location) != serverOf(was.Location) || q.Proxy != "" && q.Proxy != was.Proxy
	switch {
	case (e.AccessKey == nil) != (e.SecretKey == nil):
		return q, errors.New("the access key and the secret key must be given together")
	case elsewhere && (e.SecretKey == nil && kept.SecretKey != "" || e.SessionToken == nil && kept.SessionToken != ""):
		return q, errors.New("the stored keys are not used for another server or proxy: give the access key, " +
			"the secret key and any session token again")
	}
	return q, nil
}

// serverOf returns the scheme, the host and the port of a location.
func serverOf(location string) string {
	u, err := url.Parse(location)
	if err != nil {
		return location
	}
	return u.Scheme + "://" + strings.ToLower(u.Host)
}
