package volumebackup

import (
	"cmp"
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// queryAttempts is how often a query is tried at most, on one node after another. One failed request to the
// repository therefore does not fail a command, even on a single node.
const queryAttempts = 3

// query reads a catalog from the repository that the path of a request names.
func (b *Backups) query(ctx context.Context, name string, s step) (repo.Catalog, error) {
	ctx, cancel := context.WithTimeout(ctx, httpapi.TimeoutOf(ctx))
	defer cancel()
	return b.longQuery(ctx, name, s, func() {})
}

// longQuery is like query without a time limit. It calls progressed whenever the step has advanced.
func (b *Backups) longQuery(ctx context.Context, name string, s step, progressed func()) (repo.Catalog, error) {
	r, err := b.unseal(ctx, name)
	if err != nil {
		return nil, err
	}
	nodes, firstErr := b.onlineNodes(ctx, r)
	for i := 0; i < min(2*len(nodes), queryAttempts); i++ {
		result, err := b.runStep(ctx, nodes[i%len(nodes)], "", r, s, func(repo.Progress) { progressed() })
		if err == nil {
			return b.withKnownDamage(r.Name, result.Catalog)
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return nil, firstErr
}

// catalog is like query, for a job.
func (r *runner) catalog(ctx context.Context, s step) (repo.Catalog, error) {
	result, err := r.step(ctx, s)
	if err != nil {
		return nil, err
	}
	return r.withKnownDamage(r.current.Repository, result.Catalog)
}

func (b *Backups) withKnownDamage(repository string, c repo.Catalog) (repo.Catalog, error) {
	s, err := b.state()
	c.MarkDamaged(s.damageIn(repository))
	return c, err
}

// named returns the backup that the path of a request names.
func (b *Backups) named(ctx context.Context, name, id string) (*repo.Entry, error) {
	if err := repo.CheckID(id); err != nil {
		return nil, api.Errorf(api.CodeUsage, advice.Run("backup list %s", name), "%v", err)
	}
	c, err := b.query(ctx, name, step{Kind: stepLookup, Backup: id})
	if err == nil {
		b.checkProtection(ctx, name, c, func(other string) bool { return other == id })
	}
	if e := c.Find(id); e != nil || err != nil {
		return e, err
	}
	// The problem of a damaged backup must be removable even if all of its objects are gone.
	if s, _ := b.state(); s.damageIn(name)[id] != nil {
		return &repo.Entry{Manifest: repo.Manifest{ID: id}, Damage: s.damageIn(name)[id]}, nil
	}
	return nil, api.Errorf(api.CodeNotFound, advice.Run("backup list %s", name), "backup %s not found in repository %s",
		id, name)
}

// jobOn returns a new job for the backup that the path of a request names.
func (b *Backups) jobOn(ctx context.Context, repository, id string, kind api.TaskKind, o api.BackupOptions,
	target string) (*job, *repo.Entry, error) {
	e, err := b.named(ctx, repository, id)
	if err != nil {
		return nil, nil, err
	}
	j := b.newJob(kind, repository, o, e.ID, target)
	if e.Incomplete && kind != api.TaskBackupRemove {
		return nil, nil, api.Errorf(api.CodeRefused, advice.Run("backup list %s", j.Repository),
			"backup %s is incomplete: its manifest is missing", e.ID)
	}
	j.Backup, j.Volume, j.Subject = e.ID, cmp.Or(target, e.Volume.Name), e.Volume.UUID
	return j, e, nil
}

func (b *Backups) listBackups(ctx context.Context, _ api.Principal, req api.ByName) (api.List[api.Backup], error) {
	ctx, cancel := context.WithTimeout(ctx, httpapi.TimeoutOf(ctx))
	defer cancel()
	c, err := b.listings.Do(ctx, b.Context, b.Host, corejob.Read[repo.Catalog]{Key: req.Name, Subject: "repository " + req.Name,
		Run: func(ctx context.Context, progressed func()) (repo.Catalog, error) {
			return b.longQuery(ctx, req.Name, step{Kind: stepList}, progressed)
		}})
	if err != nil {
		return api.List[api.Backup]{}, err
	}
	b.checkProtection(ctx, req.Name, c, func(string) bool { return true })
	items := make([]api.Backup, len(c))
	for i := range c {
		items[i] = document(req.Name, &c[i])
	}
	return httpapi.List("BackupList", api.Status{Index: b.Cluster().Index()}, items), nil
}

func (b *Backups) showBackup(ctx context.Context, _ api.Principal, req api.OfBackup[api.None]) (api.Backup, error) {
	e, err := b.named(ctx, req.Name, req.ID)
	if err != nil {
		return api.Backup{}, err
	}
	return document(req.Name, e), nil
}

func document(repository string, e *repo.Entry) api.Backup {
	v := e.Volume
	doc := api.Backup{ID: e.ID, Repository: repository, State: api.BackupComplete, Parent: e.Parent, Time: e.Time,
		Volume: v.Name, VolumeUUID: v.UUID, Cluster: e.Cluster, Schedule: e.Schedule, Size: v.Size, Stored: e.Stored,
		Replicas: v.Replicas, VolumeEncrypted: v.Encrypted}
	if v.IdentityUUID() != v.UUID {
		doc.IdentityUUID = v.IdentityUUID()
	}
	if e.Incomplete {
		doc.State = api.BackupIncomplete
	} else if e.Damage != nil {
		doc.State, doc.Why = api.BackupDamaged, e.Damage.Error()
	}
	return doc
}
