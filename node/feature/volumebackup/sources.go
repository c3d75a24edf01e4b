package volumebackup

import (
	"context"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/file"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

// sourcesTimeout limits the reading of the repositories, so that one that hangs does not hide the other sources.
const sourcesTimeout = 15 * time.Second

// SourcesOf returns the backups that could be restored in place of the named volume, which may have no record, and a
// warning about the repositories that cannot be read.
func (b *Backups) SourcesOf(ctx context.Context, name string) (out []api.RecoverySource, warning string) {
	ctx, cancel := context.WithTimeout(ctx, sourcesTimeout)
	defer cancel()
	s, repositories := b.Storage(), b.repositories()
	v := s.VolumeByName(name)
	list := b.listStepFor(v)
	catalogs, warnings := make([]repo.Catalog, len(repositories)), make([]string, len(repositories))
	var wg sync.WaitGroup
	for i, r := range repositories {
		wg.Go(func() {
			var err error
			if catalogs[i], err = b.query(ctx, r.Name, list); err != nil {
				warnings[i] = "repository " + r.Name + " cannot be read: " + httpapi.Error(err).Message
			}
		})
	}
	wg.Wait()
	for i, catalog := range catalogs {
		for _, e := range catalog {
			if e.Incomplete || v == nil && e.Volume.Name != name || v != nil && !isBackupOf(s, e.Volume, v) {
				continue
			}
			x := api.RecoverySource{From: repositories[i].Name + "/" + e.ID, Volume: name, Kind: "backup", Time: e.Time, Step: api.StepRestore}
			if e.Damage != nil {
				x.Lacks = "its damaged parts, and the writes since that time"
			}
			out = append(out, x)
		}
	}
	return out, advice.JoinWarnings(warnings...)
}

// listStepFor returns a step that lists the candidates for isBackupOf. If v is nil, the step lists all backups.
func (b *Backups) listStepFor(v *storage.Volume) step {
	s, _ := b.state() // the query reports the error
	if v == nil || !s.keyed {
		return step{Kind: stepList}
	}
	volumes := []string{v.Config.UUID, v.IdentityUUID(), v.RestoredFrom}
	for id, kept := range b.Storage().Volumes {
		if kept.Replaced != nil && kept.Replaced.By == v.Config.UUID {
			volumes = append(volumes, id)
		}
	}
	for _, x := range s.Series {
		if x.Volume == v.Config.UUID {
			volumes = append(volumes, x.Earlier...)
		}
	}
	return step{Kind: stepList, Related: &repo.Relation{Volumes: volumes, Name: v.Name}}
}

// leastSpace returns the least space that a replica needs for the data of the backup e. A backup is never much larger
// than its data. With wholeChain, the result assumes that no later backup has discarded most of an earlier one's data.
func (b *Backups) leastSpace(ctx context.Context, repository string, e *repo.Entry, wholeChain bool) int64 {
	stored, size := e.Stored, e.Volume.Size
	if wholeChain && e.Parent != "" {
		catalog, _ := b.query(ctx, repository, step{Kind: stepLookup, Backup: e.ID}) // the job reports an error
		for range repo.MaxChain {
			if e = catalog.Find(e.Parent); e == nil {
				break
			}
			stored = max(stored, e.Stored)
		}
	}
	return min(stored-stored/16, size)
}

// refuseWithoutSpace returns an error if a node of the new volume v cannot hold need bytes. The restore would wait
// indefinitely, and would leave no space for the snapshots and backups of other volumes.
func (b *Backups) refuseWithoutSpace(j *job, v *storage.Volume, need int64) error {
	leases := b.Table.Leases()
	for _, node := range v.Config.Members() {
		l := leases[node]
		if free := max(l.Space-file.Kept(l.Room.Volumes.Size), 0); l.Room.Volumes.Size > 0 && free < need {
			return api.Errorf(api.CodeRefused, "free up disk space on "+node+", or choose other nodes with --node",
				"cannot restore backup %s: it has at least %s of data, but %s has only %s free, so %s are missing",
				j.Backup, status.Bytes(need), node, status.Bytes(free), status.Bytes(need-free))
		}
	}
	return nil
}
