package volumebackup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

func (b *Backups) restore(ctx context.Context, who api.Principal, req api.OfBackup[api.BackupRestore]) (api.BackupJob, error) {
	q := req.Body
	j, e, err := b.jobOn(ctx, req.Name, req.ID, api.TaskBackupRestore, q.BackupOptions, q.Volume)
	if err != nil {
		return api.BackupJob{}, err
	}
	if err := b.admitRestore(j, e, q.SkipDamaged); err != nil {
		return api.BackupJob{}, err
	}
	if doc, err := b.Job(j.ID); err == nil {
		return doc, nil
	}
	if err := b.refuseTenantName(j, q.Tenant, e.Volume.AllSettings().Owner); err != nil {
		return api.BackupJob{}, err
	}
	doc, err := b.startRestore(ctx, who, j, q, e.Volume, b.leastSpace(ctx, j.Repository, e, false))
	if v := b.Storage().VolumeByName(q.Volume); err != nil && httpapi.Error(err).Code == api.CodeExists && v != nil &&
		isBackupOf(b.Storage(), e.Volume, v) {
		return doc, api.Errorf(api.CodeExists, "choose another name, or run "+
			recovery.Command(v.Name, j.Repository+"/"+j.Backup), "%s", httpapi.Error(err).Message)
	}
	return doc, err
}

// refuseTenantName returns an error if the name of j's volume is reserved for a tenant that is not among owners.
func (b *Backups) refuseTenantName(j *job, owners ...string) error {
	tenant, _, reserved := strings.Cut(j.Volume, ".")
	b.Cluster().Read(func(v machines.View) {
		_, exists := v.Storage.Quota(tenant)
		reserved = reserved && exists && v.Storage.Shared().VolumeByName(j.Volume) == nil
	})
	if !reserved || slices.Contains(owners, tenant) {
		return nil
	}
	return api.Errorf(api.CodeUsage, "choose another name, or repeat the command with --tenant "+tenant,
		"invalid volume name %q: names that begin with %q are reserved for tenant %s, which the backup does not name",
		j.Volume, tenant+".", tenant)
}

// admitRestore returns an error if the job j cannot restore the backup e.
func (b *Backups) admitRestore(j *job, e *repo.Entry, skipDamaged bool) error {
	if err := admitDamage(j, e, skipDamaged); err != nil {
		return err
	}
	s, err := b.state()
	return cmp.Or(err, s.admit(j))
}

// startRestore creates the volume that q describes, and adds the job that fills it. Each replica needs at least
// space bytes.
func (b *Backups) startRestore(ctx context.Context, who api.Principal, j *job, q api.BackupRestore,
	original repo.Volume, space int64) (api.BackupJob, error) {
	v, err := b.createTarget(ctx, who, j, q, original)
	var doc api.BackupJob
	j.Target = v.UUID
	if target := b.Storage().Volumes[v.UUID]; err == nil && target != nil && target.Loading != nil && target.Loading.Position == 0 {
		err = b.refuseWithoutSpace(j, target, space)
	}
	if err == nil && j.Replace != nil {
		j.Replace.Kept.By = v.UUID
		err = b.refuseNodes(j)
	}
	if err == nil {
		doc, err = b.enqueue(ctx, j)
	}
	if err != nil {
		if err := b.discardTarget(b.Context, j); err != nil {
			b.Log.Warn("cannot delete the volume of a restore that did not start", zap.String("volume", q.Volume), zap.Error(err))
		}
		return api.BackupJob{}, err
	}
	doc.Warning = v.Warning
	if b.ScheduleWarning != nil && j.Replace == nil {
		doc.Warning = advice.JoinWarnings(doc.Warning, b.ScheduleWarning(v.UUID))
	}
	return doc, nil
}

// loadSource returns storage.Loading.Source for the volume of a restore.
func loadSource(j *job) string { return "backup " + j.Backup }

// targetRequest returns the ID of the request that creates the volume of a restore.
func (j *job) targetRequest() string { return storage.RestoreRequestPrefix + j.ID }

func (b *Backups) createTarget(ctx context.Context, who api.Principal, j *job, q api.BackupRestore,
	original repo.Volume) (api.Volume, error) {
	replicas, nodes := cmp.Or(q.Replicas, len(q.Nodes)), len(b.View(ctx).Members.Storage())
	switch {
	case replicas < 0 || slices.Contains(q.Nodes, ""):
		return api.Volume{}, api.Errorf(api.CodeUsage, "clusteradm backup restore --help",
			"the number of replicas must not be negative, and the name of a node must not be empty")
	case replicas == 0 && original.Replicas > nodes:
		return api.Volume{}, api.Errorf(api.CodeRefused, fmt.Sprintf("repeat the command with --replicas %d", nodes),
			"volume %s had %d replicas, but this cluster has storage nodes for only %d", original.Name, original.Replicas, nodes)
	}
	settings := storage.Settings{Encrypted: q.Encrypted}.Inherit(storage.OnBackupRestore, original.AllSettings())
	create := api.VolumeCreate{Name: q.Volume, Tenant: q.Tenant, Size: original.Size, BlockSize: original.BlockSize,
		Replicas: cmp.Or(replicas, original.Replicas), Node: strings.Join(q.Nodes, ","), RequestID: j.targetRequest(),
		Integrity: settings.Integrity, Encrypted: settings.Encrypted, WWID: settings.WWID, Serial: settings.Serial}
	v, err := b.beginLoad(ctx, who, create,
		volumes.RestoreSource{Text: loadSource(j), Identity: original.IdentityUUID(), Owner: original.AllSettings().Owner})
	if err != nil {
		return v, err
	}
	// A setting that cannot be applied must not prevent the recovery of the data.
	v.Warning = advice.JoinWarnings(v.Warning, b.editor.ApplySettings(ctx, v.UUID, settings))
	return v, nil
}

// beginLoad creates the volume of a restore. If the imported identity of the original is not available,
// for example because the original still exists, the volume gets a generated one.
func (b *Backups) beginLoad(ctx context.Context, who api.Principal, q api.VolumeCreate, source volumes.RestoreSource) (api.Volume, error) {
	v, refusal := b.loader.BeginRestore(ctx, who, q, source)
	if q.WWID == "" {
		return v, refusal
	}
	var err error
	if refusal != nil {
		q.WWID, q.Serial = "", ""
		v, err = b.loader.BeginRestore(ctx, who, q, source)
	}
	note := "the volume has the WWID " + v.WWID + " of the original, so no host may see both"
	if v.WWID == "" && refusal != nil {
		// The refusal's hint is left out, because following it now would not bring the identity back.
		note = "the volume has a new WWID and serial number: " + httpapi.Error(refusal).Message +
			"; to keep the original ones, resolve that and restore the backup again"
	}
	v.Warning = advice.JoinWarnings(v.Warning, note)
	return v, err
}

// discardTarget erases the volume of a restore, unless hosts may have used it.
func (b *Backups) discardTarget(ctx context.Context, j *job) error {
	ctx, cancel := context.WithTimeout(ctx, commitTime)
	defer cancel()
	for id, v := range b.Storage().Volumes {
		if v.Request == j.targetRequest() && v.Loading != nil && v.Loading.State == storage.LoadFilling {
			return b.loader.AbortLoad(ctx, id)
		}
	}
	return nil
}

// renewLoadAfter is well below the time after which volumes.LoadObstacle considers a load abandoned.
const renewLoadAfter = time.Minute

// renewLoads records that the loads of unfinished restores are not abandoned. A job writes nothing
// while it waits for another job or for its repository, and it reports that itself.
func (b *Backups) renewLoads(ctx context.Context) {
	s, _ := b.state() // problems reports the error
	for _, j := range s.unfinished() {
		v, now := b.Storage().Volumes[j.Target], b.Clock.Wall()
		if v == nil || v.CheckFilling() != nil || now.Sub(v.Loading.Active) < renewLoadAfter {
			continue
		}
		if _, err := b.Apply(ctx, storage.LoadChange{UUID: j.Target, Step: storage.LoadProgress, Now: now}); err != nil && ctx.Err() == nil {
			b.Log.Warn("cannot mark a waiting restore as active", zap.String("job", j.ID), zap.Error(err))
		}
	}
}

func (r *runner) runRestore(ctx context.Context) (outcome, error) {
	j := r.current
	v := r.Storage().Volumes[j.Target]
	if v == nil || v.State != storage.Ready {
		return outcome{}, failure("", "volume %s was deleted during the restore", j.Volume)
	}
	switch {
	case v.Loading != nil && v.Loading.State == storage.LoadInterrupted:
		return outcome{}, failure("clusteradm status", "%s", volumes.LoadObstacle(v.Loading, r.Clock.Wall()))
	case j.Filled:
	case v.CheckFilling() != nil:
		return outcome{}, failure("repeat the restore", "volume %s was accepted before the restore had filled it", v.Name)
	default:
		if err := r.fillTarget(ctx, v.Config.Primary); err != nil {
			return outcome{}, err
		}
		if err := r.commit(ctx, func(_ *state, j *job) { j.Filled = true }); err != nil {
			return outcome{}, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, commitTime)
	defer cancel()
	if j.Replace != nil {
		return r.takeIdentity(ctx, v)
	}
	if r.current.Loss != nil {
		return outcome{text: fmt.Sprintf("restored backup %s as volume %s", j.Backup, v.Name) + r.current.lossNote(v.Name)},
			r.endWrites(ctx)
	}
	// After an error, the next attempt finds out whether the filled volume is lost.
	return outcome{text: fmt.Sprintf("restored backup %s as volume %s", j.Backup, v.Name)},
		corejob.Temporary(r.loader.FinishLoad(ctx, j.Target))
}
