package volumebackup

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/feature/clustersave"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
)

const (
	stepWriteSave   stepKind = "write-save"   // store a saved cluster
	stepListSaves   stepKind = "list-saves"   // describe the saved clusters
	stepReadSave    stepKind = "read-save"    // read a saved cluster
	stepExpireSaves stepKind = "expire-saves" // delete the saved clusters that a schedule no longer needs
)

// saveData is the input and the result of a step for saved clusters.
type saveData struct {
	Save repo.Save `json:"save,omitzero"`
	// File has up to api.MaxSaved bytes, and is encrypted.
	File    []byte      `json:"file,omitempty"`
	Saves   []repo.Save `json:"saves,omitempty"`
	Removed int         `json:"removed,omitempty"`
}

// useSaves runs a step for saved clusters.
func (x *execution) useSaves(ctx context.Context, r *repo.Repository) (err error) {
	in, out := x.SaveData, &x.result.SaveData
	switch x.Kind {
	case stepWriteSave:
		out.Save, err = r.WriteSave(ctx, in.Save, in.File)
	case stepListSaves:
		out.Saves, err = r.Saves(ctx)
	case stepReadSave:
		out.File, err = r.ReadSave(ctx, in.Save.ID)
	default:
		out.Removed, err = r.ExpireSaves(ctx, in.Save)
	}
	return err
}

// saveStep runs a step for saved clusters on one of the repository's nodes after another, until it succeeds.
func (b *Backups) saveStep(ctx context.Context, r *repository, kind stepKind, in saveData) (saveData, error) {
	nodes, firstErr := b.onlineNodes(ctx, r)
	for _, node := range nodes {
		result, err := b.runStep(ctx, node, "", r, step{Kind: kind, SaveData: in}, nil)
		if err == nil {
			return result.SaveData, nil
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return saveData{}, firstErr
}

// ListSaves returns the saved clusters in a repository, ordered by cluster, and oldest first within a
// cluster. It works only on the leader.
func (b *Backups) ListSaves(ctx context.Context, repository string) ([]repo.Save, error) {
	r, err := b.unseal(ctx, repository)
	if err != nil {
		return nil, err
	}
	result, err := b.saveStep(ctx, r, stepListSaves, saveData{})
	return result.Saves, err
}

// FetchSave reads and decodes one of the results of ListSaves. It works only on the leader. The result
// has the secrets of the saved cluster, so no response may contain it.
func (b *Backups) FetchSave(ctx context.Context, repository, id string) (*clustersave.Configuration, error) {
	r, err := b.unseal(ctx, repository)
	if err != nil {
		return nil, err
	}
	result, err := b.saveStep(ctx, r, stepReadSave, saveData{Save: repo.Save{ID: id}})
	if err != nil {
		return nil, err
	}
	return clustersave.DecodeConfiguration(result.File, repo.SavePassphrase(r.secrets.Access.Key), "choose an older saved cluster")
}

// WhyNoSaves returns why scheduled backups to a repository do not store the saved cluster, or "".
func (b *Backups) WhyNoSaves(repository string) string {
	if r, err := b.repository(repository); err == nil && !r.Encrypted {
		return "repository " + repository + " is not encrypted"
	}
	if b.AwaitsUpgrade() {
		return "the cluster was migrated, and waits for " + advice.Run("upgrade run")
	}
	return ""
}

// adviseSaves returns the advice about an encrypted repository while the cluster waits for "upgrade run".
func (r *repository) adviseSaves() api.Problem {
	return api.Problem{Severity: api.HealthOK, Code: api.ProblemBackupSavesOff, Kind: "backup", Name: r.Name,
		What:   "scheduled backups do not store the cluster's configuration in repository " + r.Name,
		Cause:  "a save reveals the cluster's secrets to everyone who can open the repository, so the migration has not turned saves on",
		Action: "check who has the repository's passphrase, and then complete the upgrade", Command: advice.Run("upgrade run")}
}

// StoreSave stores the saved cluster of a schedule's run in a repository, and then removes the saves that
// the schedule no longer needs. Only a failure of the first part is an error. It works only on the leader.
func (b *Backups) StoreSave(ctx context.Context, from *clustersave.Backups, repository, schedule, run string) error {
	began := b.Clock.Now()
	for attempt := 1; ; attempt++ {
		err := b.storeSave(ctx, from, repository, repo.Save{Schedule: schedule, Run: run})
		if err == nil || corejob.IsRefusal(err) || attempt >= minRefusals && b.Clock.Now().Sub(began) >= minRefusalTime {
			return err
		}
		if err := b.Clock.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

func (b *Backups) storeSave(ctx context.Context, from *clustersave.Backups, repository string, s repo.Save) error {
	r, err := b.unseal(ctx, repository)
	if err != nil {
		return err
	}
	if !r.Encrypted {
		return failure("clusteradm backup repository list", "repository %s is not encrypted", r.Name)
	}
	var written saveData
	err = from.SaveConfiguration(ctx, repo.SavePassphrase(r.secrets.Access.Key), func(saved api.Saved) (err error) {
		s.Cluster, s.ClusterName, s.Time = b.Identity.Get().UUID, saved.Cluster, saved.Time
		written, err = b.saveStep(ctx, r, stepWriteSave, saveData{Save: s, File: saved.File})
		return err
	})
	if err != nil {
		return err
	}
	b.Event("backup.cluster-saved", fmt.Sprintf("the cluster's configuration was saved in repository %s; %s", r.Name,
		b.expireSaves(ctx, r, written.Save)), map[string]any{"repository": r.Name, "save": written.Save.ID})
	return nil
}

// expireSaves returns a description of its result. The next run removes what this run leaves.
func (b *Backups) expireSaves(ctx context.Context, r *repository, latest repo.Save) string {
	paused := false
	b.Cluster().Read(func(v machines.View) { paused = leader.ErasurePauseIn(v) != nil })
	if paused {
		return "no older save was removed, because automatic erasure is paused"
	}
	result, err := b.saveStep(ctx, r, stepExpireSaves, saveData{Save: latest})
	if err != nil {
		b.Log.Warn("cannot remove expired saves of the cluster", zap.String("repository", r.Name), zap.Error(err))
		return "older saves could not be removed: " + api.AsError(err).Message
	}
	return fmt.Sprintf("older saves removed: %d", result.Removed)
}
