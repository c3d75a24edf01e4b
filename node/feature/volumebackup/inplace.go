package volumebackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	corejob "github.com/blockhouse-san/blockhouse/node/core/job"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumebackup/repo"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// A restore in place fills a new volume under a temporary name. One Raft command then gives that volume the
// identity of the original, which is kept (SAFETY §10.4).

// Original describes the restore of a volume that the cluster does not have.
type Original struct {
	Repository, Backup string
	// Record is the volume in a saved cluster, or nil. Its name, tenant, identity and settings take precedence
	// over those in the backup.
	Record *storage.Volume
	// Replicas is the number of replicas. 0 selects the original number, as far as there are storage nodes.
	Replicas int
	// Nodes lists the nodes of the replicas. If it is empty, the cluster chooses.
	Nodes []string
	// The RequestID in BackupOptions identifies the job. A job that has failed is repeated with another ID.
	api.BackupOptions
}

// RestoreOriginal adds the job that restores a backup as a new volume with the name, the tenant and the
// identity of its original. It refuses if another volume has that name or identity. A repetition returns the
// same job. It works only on the leader.
func (b *Backups) RestoreOriginal(ctx context.Context, who api.Principal, q Original) (api.BackupJob, error) {
	j, e, err := b.jobOn(ctx, q.Repository, q.Backup, api.TaskBackupRestore, q.BackupOptions, "")
	if err != nil {
		return api.BackupJob{}, err
	}
	p := inPlace{job: j, entry: e, settings: e.Volume.AllSettings()}
	p.request.Replicas = cmp.Or(q.Replicas, min(e.Volume.Replicas, len(b.View(ctx).Members.Storage())))
	p.request.Nodes = q.Nodes
	if p.identity, err = e.Volume.PortableIdentity(); err != nil {
		return api.BackupJob{}, err
	}
	if v := q.Record; v != nil {
		j.Volume, p.identity, p.settings = v.Name, v.PortableIdentity(), v.Settings()
		p.size = max(v.Config.Size, v.Config.Want)
	}
	return b.startInPlace(ctx, who, &p)
}

// inPlace is a restore that ends with the identity of the original.
type inPlace struct {
	job     *job
	entry   *repo.Entry
	request api.BackupRestoreInPlace
	// old is the UUID of the volume whose references follow the identity, or empty.
	old      string
	identity storage.Identity
	settings storage.Settings
	size     int64 // of the original, or 0
	// replicas and nodes are the placement that the user has demanded, or the zero values.
	replicas int
	nodes    []string
}

func (b *Backups) restoreInPlace(ctx context.Context, who api.Principal,
	req api.OfBackup[api.BackupRestoreInPlace]) (api.BackupJob, error) {
	q := req.Body
	if q.Volume == "" || q.Tenant != "" && b.Storage().FindVolume(q.Volume) != nil {
		return api.BackupJob{}, api.Errorf(api.CodeUsage, "clusteradm backup restore --help",
			"a restore in place needs the name of a volume, and cannot change the tenant of an existing volume")
	}
	// The suffix keeps the request ID of an ordinary restore from matching.
	j, e, err := b.jobOn(ctx, req.Name, req.ID, api.TaskBackupRestore, q.BackupOptions, q.Volume+" in place")
	if err != nil {
		return api.BackupJob{}, err
	}
	j.Volume = q.Volume
	if doc, repeated := b.repeatedInPlace(j); repeated {
		return doc, nil
	}
	p := inPlace{job: j, entry: e, request: q, replicas: q.Replicas, nodes: q.Nodes}
	if err := p.findOriginal(b.View(ctx).RelocationInput); err != nil {
		return api.BackupJob{}, err
	}
	return b.startInPlace(ctx, who, &p)
}

// findOriginal fills in the volume to replace, or else what the backup records about it.
func (p *inPlace) findOriginal(view status.RelocationInput) (err error) {
	s, j, recorded := view.Storage, p.job, p.entry.Volume
	v := s.FindVolume(j.Volume)
	if v != nil {
		if !isBackupOf(s, recorded, v) {
			return api.Errorf(api.CodeRefused, advice.Run("backup list %s", j.Repository),
				"cannot replace volume %s: backup %s belongs to another volume, which was named %s", v.Name, j.Backup, recorded.Name)
		}
		j.Volume, p.old, p.identity, p.settings = v.Name, v.Config.UUID, v.PortableIdentity(), v.Settings()
		p.size = max(v.Config.Size, v.Config.Want)
		p.placeLike(view, v)
		return nil
	}
	p.settings = recorded.AllSettings()
	p.settings.Owner = cmp.Or(p.request.Tenant, p.settings.Owner)
	if p.identity, err = recorded.PortableIdentity(); err != nil {
		return err
	}
	if holder := s.VolumeByIdentity(p.identity.UUID); holder != nil {
		return errIdentityInUse(j, holder)
	}
	if s.Volumes[recorded.UUID] == nil && s.Deleted[recorded.UUID] == nil {
		p.old = recorded.UUID
	}
	for id, deleted := range s.Deleted {
		if deleted.IdentityUUID() == p.identity.UUID {
			p.old, p.identity, p.size = id, deleted.PortableIdentity(), deleted.Config.Size
			p.settings.Owner = cmp.Or(p.settings.Owner, deleted.Owner) // a backup of release 0.3.0 has no tenant
		}
	}
	return nil
}

func errIdentityInUse(j *job, holder *storage.Volume) error {
	next := recovery.Command(holder.Name, j.Repository+"/"+j.Backup)
	if holder.IsHidden() {
		next = recovery.Command(holder.DeletedName, holder.Config.UUID)
	}
	return api.Errorf(api.CodeConflict, next, "cannot restore backup %s as volume %s: volume %s has the identity of its original",
		j.Backup, j.Volume, holder.Name)
}

// isBackupOf reports whether a backup of the volume recorded may replace v. The same name suffices only if the
// volume recorded no longer exists.
func isBackupOf(s *storage.State, recorded repo.Volume, v *storage.Volume) bool {
	holder := s.VolumeByIdentity(recorded.IdentityUUID())
	return isRelated(s, recorded, v) ||
		recorded.Name == v.Name && recorded.AllSettings().Owner == v.Owner && (holder == nil || holder.IsHidden())
}

// isRelated reports whether v is the volume recorded, or was restored from it. A backup of the volume that v has
// replaced undoes that replacement.
func isRelated(s *storage.State, recorded repo.Volume, v *storage.Volume) bool {
	kept, identity := s.Volumes[recorded.UUID], recorded.IdentityUUID()
	return recorded.UUID == v.Config.UUID || identity == v.IdentityUUID() || identity == v.RestoredFrom ||
		kept != nil && kept.Replaced != nil && kept.Replaced.By == v.Config.UUID
}

// placeLike gives the new volume the nodes of v if they can take it, because the hosts have paths to them.
func (p *inPlace) placeLike(view status.RelocationInput, v *storage.Volume) {
	q, nodes := &p.request, v.Config.Members()
	if q.Replicas != 0 || len(q.Nodes) > 0 {
		return
	}
	q.Replicas = min(v.IntendedReplicas(), len(view.Members.Storage()))
	unfit := func(node string) bool {
		return !view.CanTake(&storage.Volume{}, node) || view.Leases[node].Space < p.size
	}
	if len(nodes) == q.Replicas && !slices.ContainsFunc(nodes, unfit) {
		q.Nodes = nodes
	}
}

// repeatedInPlace returns the job of an earlier request with the same ID. The cluster forgets a finished job,
// but its volume records the request.
func (b *Backups) repeatedInPlace(j *job) (doc api.BackupJob, repeated bool) {
	if doc, err := b.Job(j.ID); err == nil {
		return doc, true
	}
	s := b.Storage()
	v := s.Volumes[s.MadeBy(j.targetRequest())]
	if v == nil || v.Identity.UUID == "" || v.Loading != nil {
		return doc, false
	}
	doc = j.BackupJob
	doc.State, doc.Result = api.TaskDone, fmt.Sprintf("restored backup %s as volume %s", j.Backup, v.Name)
	return doc, true
}

// command returns the command that ends the restore. Kept.By is not known yet.
func (p *inPlace) command() (*storage.VolumeReplace, error) {
	j := p.job
	kept, err := volumes.NewReplacement(j.Volume, j.ID)
	return &storage.VolumeReplace{Request: j.targetRequest(), Old: p.old, Identity: p.identity, Name: j.Volume,
		Owner: p.settings.Owner, Force: p.request.Force, Kept: kept}, err
}

func (b *Backups) startInPlace(ctx context.Context, who api.Principal, p *inPlace) (api.BackupJob, error) {
	j, original := p.job, p.entry.Volume
	if doc, repeated := b.repeatedInPlace(j); repeated {
		return doc, nil
	}
	c, err := p.command()
	if err != nil {
		return api.BackupJob{}, err
	}
	original.Size, j.Replace = max(original.Size, p.size), c
	if err := b.checkInPlace(ctx, p, original); err != nil {
		return api.BackupJob{}, err
	}
	warnings := p.warnings(b.Storage())
	if v := b.filledVolume(p, original.Size); v != nil {
		j.Target, j.Filled, c.Kept.By = v.Config.UUID, true, v.Config.UUID
		if err := b.refuseNodes(j); err != nil {
			return api.BackupJob{}, err
		}
		doc, err := b.enqueue(ctx, j)
		doc.Warning = advice.JoinWarnings("an earlier job has already filled volume "+v.Name+" from this backup, so that volume is used", warnings)
		return doc, err
	}
	settings := p.settings
	// The volume gets these settings together with the identity. It gets the labels now, because the original
	// may be deleted before the exchange.
	settings.Owner, settings.WWID, settings.Serial = "", "", ""
	original.Integrity, original.Encrypted = original.Integrity || settings.Integrity, original.Encrypted || settings.Encrypted
	original.Settings = &settings
	q := p.request.BackupRestore
	q.Volume, q.Tenant = j.targetRequest(), ""
	doc, err := b.startRestore(ctx, who, j, q, original, b.leastSpace(ctx, j.Repository, p.entry, p.old != "" && !p.request.Force))
	if err == nil && original.Size > p.entry.Volume.Size {
		doc.Warning = advice.JoinWarnings(doc.Warning, "the volume has grown since the backup, and keeps its size of "+
			status.Bytes(original.Size)+"; the added part is zeroed")
	}
	doc.Warning = advice.JoinWarnings(doc.Warning, warnings)
	return doc, err
}

// warnings returns the warnings about the volume that the restore replaces.
func (p *inPlace) warnings(s *storage.State) (text string) {
	old := s.Volumes[p.old]
	if old != nil && !isRelated(s, p.entry.Volume, old) {
		text = "the backup is of another volume that was named " + old.Name + ", in this or another cluster"
	}
	if old != nil && old.Stay && old.Config.Preferred != "" {
		text = advice.JoinWarnings(text, "the restored volume is not pinned to a node; after the restore, run "+
			advice.Run("volume handover %s --to %s --stay", old.Name, old.Config.Preferred))
	}
	return text
}

// checkInPlace returns an error if the restore could not end if its volume were filled now.
func (b *Backups) checkInPlace(ctx context.Context, p *inPlace, original repo.Volume) error {
	j, c := p.job, p.job.Replace
	if err := b.admitRestore(j, p.entry, p.request.SkipDamaged); err != nil {
		return err
	}
	if err := cmp.Or(storage.CheckOwnedName(c.Name, c.Owner), (&storage.VolumeRename{To: c.Name}).Validate()); err != nil {
		return api.Errorf(api.CodeUsage, "clusteradm backup restore --help", "%s", httpapi.Error(err).Message)
	}
	s, _ := b.state() // admitRestore has checked the error
	for _, other := range s.unfinished() {
		if other.Replace != nil && other.Replace.Identity.UUID == c.Identity.UUID {
			return api.Errorf(api.CodeConflict, advice.Run("backup job show %s", other.ID),
				"job %s is already restoring volume %s in place", other.ID, other.Volume)
		}
	}
	if b.Storage().Volumes[c.Old] == nil {
		if err := b.refuseTenantName(j, c.Owner); err != nil {
			return err
		}
	}
	return b.loader.CheckReplace(ctx, c, original.Size, original.BlockSize)
}

// filledVolume returns the volume that an earlier job has filled for the same restore, or nil. Only such
// a volume is named after its request. A volume with lost ranges does not count once the backup is repaired.
func (b *Backups) filledVolume(p *inPlace, size int64) (found *storage.Volume) {
	s, _ := b.state() // admitRestore has checked the error
	for id, v := range b.Storage().Volumes {
		if v.AwaitsIdentity() && v.Loading.Source == loadSource(p.job) && v.Config.Size == size && p.acceptsNodes(v) &&
			v.Name == v.Request && (!v.Loading.Damaged || p.request.SkipDamaged && p.entry.Damage != nil) &&
			(v.Encrypted || !p.request.Encrypted && !p.settings.Encrypted) &&
			!slices.ContainsFunc(s.unfinished(), func(j *job) bool { return j.Target == id }) &&
			(found == nil || v.Created > found.Created) {
			found = v
		}
	}
	return found
}

// acceptsNodes reports whether v has the placement that the user has demanded.
func (p *inPlace) acceptsNodes(v *storage.Volume) bool {
	nodes := v.Config.Members()
	want := cmp.Or(p.replicas, len(p.nodes), len(nodes))
	return len(nodes) == want && !slices.ContainsFunc(p.nodes, func(node string) bool { return !slices.Contains(nodes, node) })
}

// refuseNodes returns an error if the floating address of a target could not reach the new volume of j.
func (b *Backups) refuseNodes(j *job) error {
	s := b.Storage()
	v := s.Volumes[j.Target]
	if v == nil {
		return nil // the job reports that
	}
	if err := placement.RefuseReplacement(s, j.Replace.Old, &storage.Volume{Name: j.Volume, Config: v.Config}); err != nil {
		return api.Errorf(api.CodeRefused, "choose the nodes with --node", "%s", httpapi.Error(err).Message)
	}
	return nil
}

// takeIdentity ends a restore in place whose volume v is filled.
func (r *runner) takeIdentity(ctx context.Context, v *storage.Volume) (outcome, error) {
	j := r.current
	if v.Identity.UUID == "" {
		if err := r.endWrites(ctx); err != nil {
			return outcome{}, err
		}
		if j.Loss != nil { // the user has allowed a loss, but has not seen its extent yet
			return outcome{}, failure("to list the lost ranges, run "+advice.Run("backup job show %s -o wide", j.ID)+
				"; to accept them, run "+j.repetition(),
				"volume %s was not replaced, because %s of the backup could not be read; the rest is kept as volume %s",
				j.Volume, status.Bytes(j.Loss.Bytes), v.Name)
		}
		if err := r.loader.Replace(ctx, *j.Replace); err != nil {
			return outcome{}, r.explainRefusal(err)
		}
	}
	text := fmt.Sprintf("restored backup %s as volume %s, with its WWID %s", j.Backup, j.Volume, j.Replace.Identity.WWID())
	if old := r.Storage().Volumes[j.Replace.Old]; old != nil {
		text += "; its previous contents and its snapshots are kept as volume " + old.Name + ", until you run " +
			advice.Run("volume delete %s", old.Name)
	}
	if v.Loading != nil && v.Loading.Damaged {
		text += "; the ranges that could not be read may hold older data or zeroes"
	}
	return outcome{text: text}, corejob.Temporary(r.loader.FinishReplace(ctx, *j.Replace))
}

// repetition returns the command that repeats a restore in place.
func (j *job) repetition() string {
	if j.Pass != "" {
		return recovery.Command(j.Volume, j.Repository+"/"+j.Backup) + " --skip-damaged"
	}
	return recovery.Command(j.Volume, j.Repository+"/"+j.Backup)
}

// explainRefusal adds the way forward to an error that has kept the filled volume from replacing its original.
// The job must not wait for a user or a conflict to go away, because it would then revert the volume unexpectedly.
func (r *runner) explainRefusal(err error) error {
	j, e := &r.current, httpapi.Error(err)
	v := r.Storage().Volumes[j.Target]
	if v == nil || !v.AwaitsIdentity() || !corejob.IsRefusal(err) && !errors.Is(err, fsm.ErrConflict) && e.Reason != api.ReasonAttached {
		return err
	}
	next := j.repetition()
	if e.Next != "" {
		next = e.Next + "; then " + next
	}
	if old := r.Storage().Volumes[j.Replace.Old]; old != nil && max(old.Config.Size, old.Config.Want) > v.Config.Size {
		return failure("run "+advice.Run("volume delete %s", v.Name)+"; then "+j.repetition(),
			"%s; the restored data is kept as volume %s, which is too small for another attempt", e.Message, v.Name)
	}
	return failure(next, "%s; the restored data is kept as volume %s, which the next restore of this backup uses", e.Message, v.Name)
}

// finishRestore cleans up after a restore that ends because of cause, and returns the cause to record. A job
// whose volume has the identity already is completed instead of stopped, because the original is gone.
func (r *runner) finishRestore(ctx context.Context, cause error) (recorded, err error) {
	v := r.Storage().Volumes[r.current.Target]
	if r.current.Replace == nil || v == nil || v.Identity.UUID == "" || !errors.Is(cause, corejob.ErrStopped) {
		return cause, r.discardTarget(ctx, &r.current)
	}
	r.result, err = r.runRestore(ctx)
	if corejob.IsRefusal(err) {
		return err, nil
	}
	return nil, err
}

// adviseRestores reports the volumes that have faulted replicas and a backup.
func adviseRestores(p status.View, s *state) (out []api.Problem) {
	for _, x := range s.Series {
		v := p.Storage.Volumes[x.Volume]
		if v == nil || v.Replaced != nil || v.IsHidden() || !status.ReplicasFaulted(p, v) {
			continue
		}
		if backup := s.backupsOf(x.Volume).LastGood; backup != nil && backup.Repository == x.Repository {
			command := recovery.Command(v.Name, x.Repository+"/"+backup.ID)
			online := len(slices.DeleteFunc(p.Members.Storage(), func(node string) bool { return !p.CanTake(&storage.Volume{}, node) }))
			if online > 0 && online < v.IntendedReplicas() {
				command += " --replicas " + advice.Quote(strconv.Itoa(online))
			}
			action := "bring a node with a replica back online; only if its replicas are lost permanently, restore the backup; " +
				"the volume keeps its WWID and its LUNs"
			if slices.ContainsFunc(v.Config.Members(), func(node string) bool { return p.Leases[node].Left > 0 }) {
				action = "the replicas may be newer than the backup, so bring all their nodes online and try to recover the volume; " +
					"only if every replica is older or lost permanently, run " + command
				command = advice.Run("volume status %s", v.Name)
			}
			out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemBackupRestorable, Kind: "backup",
				Name: x.Repository + "/" + v.Name, What: "the faulted volume " + v.Name + " has a backup in " + x.Repository,
				Cause:  "its last good backup was taken at " + backup.Time.UTC().Format("2006-01-02 15:04 MST"),
				Action: action, Command: command})
		}
	}
	return out
}

// unrecordedRestores reports the volumes that were restored in place, but that a recovered state does not know.
func unrecordedRestores(s *storage.State) (out []api.Problem) {
	for _, v := range s.Volumes {
		r := v.Replaced
		if !v.IsReplaced() || !r.Unrecorded || s.Volumes[r.By] != nil || s.Deleted[r.By] != nil {
			continue
		}
		action := "recover the restored volume " + r.By
		if r.DeletedLUNs != "" {
			action += ", and create " + r.DeletedLUNs + " again"
		}
		out = append(out, api.Problem{Severity: api.HealthDegraded, Code: api.ProblemBackupRestoreUnrecorded, Kind: "backup",
			Name: v.Name, What: "the volume that has replaced " + v.Name + " is not served",
			Cause:   "the recovered cluster state is older than that restore in place",
			Action:  action + "; if that volume is lost, rename or delete " + v.Name,
			Command: "clusteradm volume recover"})
	}
	slices.SortFunc(out, func(a, b api.Problem) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// checkRightToStop returns an error if the job is a restore in place and the caller could not start one.
func (b *Backups) checkRightToStop(who api.Principal, id string) error {
	s, err := b.state()
	if err != nil {
		return err
	}
	if j := s.job(id); j == nil || j.Replace == nil {
		return nil
	}
	return who.Require(api.RoleAdmin, "stop a restore in place")
}
