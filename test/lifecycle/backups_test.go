package lifecycle

import (
	"errors"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const (
	repository      = "offsite"
	repositoryPath  = api.PathRepositories + "/" + repository
	repositoryRoute = api.PathRepositories + "/{name}"
	backupRoute     = repositoryRoute + "/backups/{id}"
	// backupSchedule exists only during its runs, because a step of a clock would start another run.
	backupSchedule = "nightly"
	// maxBackups keeps the restore of all backups cheap.
	maxBackups = 8
)

// backupKinds lists the operations on backups. Each of them ends only when its jobs have ended.
var backupKinds = []kind{
	{name: "backup", weight: 4, needs: quorum, routes: []string{"POST " + api.PathRepositories, "POST " + repositoryRoute + "/backups"},
		do: always(func(w *world) { w.backUp(w.volumeToBackUp()) })},
	{name: "scheduled backups", weight: 2, format: 4, do: always((*world).runBackupSchedule)},
	{name: "verify backup", weight: 1, format: 4, routes: []string{"POST " + backupRoute + "/verify"}, do: always(func(w *world) {
		b := w.someBackup()
		w.runJob("backup "+b.id+" is intact", b.path("verify"), api.BackupVerify{BackupOptions: w.newRequest()})
		for _, v := range w.where(func(v *modelVolume) bool { return v.uuid == b.volume && v.usable() }) {
			w.await(v, "has a verified backup", func(r api.Volume) bool { return r.Backups != nil && r.Backups.LastVerified != nil })
		}
	})},
	{name: "restore backup", weight: 2, routes: []string{"POST " + backupRoute + "/restore"}, do: always(func(w *world) {
		b := w.someBackup()
		w.makeRoom(nil)
		v := w.restoreBackups(b)[0]
		w.volumes = append(w.volumes, v)
		w.setQuota(v, api.NoSnapshotQuota) // the volume has inherited a quota
	})},
	{name: "restore in place", weight: 1, needs: control, format: 4, routes: []string{"POST " + backupRoute + "/restore-in-place"},
		do: always((*world).restoreInPlace)},
	{name: "remove backup", weight: 1, routes: []string{"POST " + backupRoute + "/remove"},
		do: always(func(w *world) { w.removeBackup(w.someBackup()) })},
	{name: "remove repository", weight: 1, needs: control, routes: []string{"DELETE " + repositoryRoute}, do: always(func(w *world) {
		w.addRepository()
		w.remove(repositoryPath) // the check that follows adds the repository again
	})},
}

// backupModel is what the repository must have. No recovery of the cluster changes it.
type backupModel struct {
	// location is the directory of the repository.
	location string
	// backups lists the backups that neither a command nor the retention has removed, oldest first.
	backups []*modelBackup
	// recorded has the IDs of all backups that the model has ever had.
	recorded map[string]bool
	// retired counts the backups that the retention has deleted.
	retired int
}

// modelBackup is a backup whose job has succeeded.
type modelBackup struct {
	id, volume string
	data       []byte
	scheduled  bool
	// expired is set once a run has allowed the retention to delete the backup. The backup must still
	// restore for as long as it is listed, and so must every backup that depends on it.
	expired bool
}

func (b *modelBackup) path(verb string) string {
	return repositoryPath + "/backups/" + b.id + "/" + verb
}

func (w *world) newRequest() api.BackupOptions { return api.BackupOptions{RequestID: w.newName("r")} }

// addRepository adds the repository unless the cluster knows it. A recovery may have undone that.
func (w *world) addRepository() {
	w.t.Helper()
	if w.location == "" {
		w.location, w.recorded = w.t.TempDir(), map[string]bool{}
	}
	testwait.Until(w.t, "the cluster knows the repository", stepLimit, func() error {
		if slices.ContainsFunc(list[api.Repository](w, api.PathRepositories), func(r api.Repository) bool { return r.Name == repository }) {
			return nil
		}
		return w.try("POST", api.PathRepositories, api.RepositoryAdd{Name: repository, Location: w.location, Passphrase: passphrase}, nil)
	})
}

// awaitJobs waits until every backup job has ended, and returns the recent jobs.
func (w *world) awaitJobs() (jobs []api.BackupJob) {
	w.t.Helper()
	testwait.Until(w.t, "the backup jobs end", stepLimit, func() error {
		jobs = list[api.BackupJob](w, api.PathBackupJobs)
		if i := slices.IndexFunc(jobs, func(j api.BackupJob) bool { return !j.State.Finished() }); i >= 0 {
			return errors.New(cluster.JSON(jobs[i]))
		}
		return nil
	})
	return jobs
}

func (w *world) startJob(path string, request any) (j api.BackupJob) {
	w.t.Helper()
	w.call("POST", path, request, &j)
	return j
}

// requireSuccess waits for the end of a job that must succeed.
func (w *world) requireSuccess(what string, started api.BackupJob) api.BackupJob {
	w.t.Helper()
	jobs := w.awaitJobs()
	i := slices.IndexFunc(jobs, func(j api.BackupJob) bool { return j.ID == started.ID })
	if i < 0 || jobs[i].State != api.TaskDone {
		w.t.Fatalf("DATA LOSS unless %s: job %s has not succeeded: %s", what, started.ID, cluster.JSON(jobs))
	}
	w.logf("%s", jobs[i].Result)
	return jobs[i]
}

func (w *world) runJob(what, path string, request any) api.BackupJob {
	w.t.Helper()
	return w.requireSuccess(what, w.startJob(path, request))
}

// volumeToBackUp prefers a volume that has a backup, so that chains grow.
func (w *world) volumeToBackUp() *modelVolume {
	w.t.Helper()
	protected := w.where(func(v *modelVolume) bool {
		return v.usable() && slices.ContainsFunc(w.backups, func(b *modelBackup) bool { return b.volume == v.uuid })
	})
	if len(protected) > 0 && w.rnd.IntN(4) > 0 {
		return pick(w.rnd, protected)
	}
	return w.someVolume()
}

// prepareBackup adds the repository, and removes backups until there is room for more.
func (w *world) prepareBackup() {
	w.t.Helper()
	w.addRepository()
	for len(w.backups) >= maxBackups {
		w.removeBackup(w.backups[0])
	}
}

// recordBackups adds the backups that jobs have just written of the volumes, and returns their number.
func (w *world) recordBackups(scheduled bool, volumes ...*modelVolume) (count int) {
	w.t.Helper()
	for _, j := range w.awaitJobs() {
		for _, v := range volumes {
			if j.Kind == api.TaskBackup && j.State == api.TaskDone && j.Volume == v.name && !w.recorded[j.Backup] {
				w.logf("%s", j.Result)
				w.backups = append(w.backups, &modelBackup{id: j.Backup, volume: v.uuid, data: slices.Clone(v.data), scheduled: scheduled})
				w.recorded[j.Backup] = true
				count++
			}
		}
	}
	return count
}

// backUp writes a backup of v. It repeats a job that has failed, as one does whose snapshot was lost.
func (w *world) backUp(v *modelVolume) *modelBackup {
	w.t.Helper()
	w.prepareBackup()
	testwait.Until(w.t, "volume "+v.name+" is backed up", stepLimit, func() error {
		j := w.startJob(repositoryPath+"/backups", api.BackupCreate{Volume: v.uuid, BackupOptions: w.newRequest()})
		if w.recordBackups(false, v) == 0 {
			return errors.New(cluster.JSON(get[api.BackupJob](w, api.PathBackupJobs+"/"+j.ID)))
		}
		return nil
	})
	return w.backups[len(w.backups)-1]
}

// someBackup returns a random backup. If there is none, it writes one.
func (w *world) someBackup() *modelBackup {
	w.t.Helper()
	if len(w.backups) == 0 {
		return w.backUp(w.someVolume())
	}
	w.addRepository()
	return pick(w.rnd, w.backups)
}

// runBackupSchedule backs up two volumes together with a random retention. It repeats that until the
// retention has deleted at least one backup in this world.
func (w *world) runBackupSchedule() {
	first := w.use(w.volumeToBackUp())
	group := []*modelVolume{first, w.volumeThat(func(r api.Volume) bool { return r.UUID != first.uuid }, func(*api.VolumeCreate) {})}
	p := api.BackupSchedule{Repository: repository, Together: true, Keep: 1, FullEvery: 1}
	if w.retired > 0 {
		p.Keep, p.FullEvery = 1+w.rnd.IntN(2), 1+w.rnd.IntN(3)
	}
	for _, v := range group {
		w.await(v, "is steady", steady)
		p.Volumes = append(p.Volumes, v.uuid)
	}
	w.prepareBackup()
	path := api.PathSchedules + "/" + backupSchedule
	w.post(api.PathSchedules, api.ScheduleCreate{Name: backupSchedule, When: "monthly", ScheduleJob: api.ScheduleJob{Backup: &p}})
	testwait.Until(w.t, "a run of the backup schedule succeeds, and the retention deletes a backup", stepLimit, func() error {
		before := w.awaitRunOf(path)
		w.write(first)
		w.post(path+"/run", nil)
		var run api.ScheduleRun
		testwait.Until(w.t, "the new run is listed", stepLimit, func() error {
			if run = w.awaitRunOf(path); run.Number <= before.Number {
				return errors.New(cluster.JSON(run))
			}
			return nil
		})
		written := w.recordBackups(true, group...)
		for _, v := range group {
			w.expireBackups(v, p.Keep)
		}
		if w.checkBackups(); run.State != api.RunOK || written < len(group) || w.retired == 0 {
			return errors.New(cluster.JSON(run))
		}
		return nil
	})
	w.remove(path)
}

// expireBackups applies the only retention rule: a run may delete the schedule's backups of a volume
// other than the newest ones.
func (w *world) expireBackups(v *modelVolume, keep int) {
	for _, b := range slices.Backward(w.backups) {
		if b.scheduled && b.volume == v.uuid {
			b.expired = b.expired || keep <= 0
			keep--
		}
	}
}

// removeBackup removes a backup and those that depend on it.
func (w *world) removeBackup(b *modelBackup) {
	w.t.Helper()
	listed, gone := w.checkBackups(), map[string]bool{b.id: true}
	for range listed {
		for _, x := range listed {
			gone[x.ID] = gone[x.ID] || gone[x.Parent]
		}
	}
	w.runJob("backup "+b.id+" is removed", b.path("remove"), api.BackupRemove{Dependents: true})
	w.backups = slices.DeleteFunc(w.backups, func(x *modelBackup) bool { return gone[x.id] })
	w.checkBackups()
}

// checkBackups verifies that the repository lists every backup of the model as complete, and that no
// volume shows another backup as good or verified. It forgets the backups that the retention has deleted.
func (w *world) checkBackups() []api.Backup {
	w.t.Helper()
	if w.location == "" {
		return nil
	}
	w.addRepository()
	listed := list[api.Backup](w, repositoryPath+"/backups")
	complete := func(id, volume string) bool {
		return slices.ContainsFunc(listed, func(x api.Backup) bool {
			return x.ID == id && x.VolumeUUID == volume && x.State == api.BackupComplete
		})
	}
	inherited := func(id string, v *modelVolume) bool {
		return slices.ContainsFunc(v.replaced, func(earlier string) bool { return complete(id, earlier) })
	}
	w.backups = slices.DeleteFunc(w.backups, func(b *modelBackup) bool {
		switch {
		case complete(b.id, b.volume):
			return false
		case !b.expired:
			w.t.Fatalf("DATA LOSS: backup %s is gone or damaged: %s", b.id, cluster.JSON(listed))
		}
		w.retired++
		return true
	})
	for _, v := range w.where((*modelVolume).usable) {
		w.await(v, "shows only backups that exist", func(r api.Volume) bool {
			return r.Backups == nil || !slices.ContainsFunc([]*api.BackupRef{r.Backups.LastGood, r.Backups.LastVerified},
				func(ref *api.BackupRef) bool { return ref != nil && !complete(ref.ID, v.uuid) && !inherited(ref.ID, v) })
		})
	}
	return listed
}

// restoreBackups restores the backups at the same time, and compares the new volumes with the model. The
// volumes are not in the model yet.
func (w *world) restoreBackups(backups ...*modelBackup) (restored []*modelVolume) {
	w.t.Helper()
	var jobs []api.BackupJob
	for _, b := range backups {
		jobs = append(jobs, w.startJob(b.path("restore"),
			api.BackupRestore{Volume: w.newName("v"), Replicas: 1 + w.rnd.IntN(2), BackupOptions: w.newRequest()}))
	}
	for i, b := range backups {
		w.requireSuccess("backup "+b.id+" is restored", jobs[i])
		record := get[api.Volume](w, api.PathVolumes+"/"+jobs[i].Volume)
		v := &modelVolume{uuid: record.UUID, name: record.Name, blockSize: record.BlockSize, data: slices.Clone(b.data)}
		w.same(fmt.Sprintf("backup %s, restored as volume %s", b.id, v.name), w.readVolume(v), b.data)
		restored = append(restored, v)
	}
	return restored
}

// restoreInPlace replaces a volume with one of its backups. The host finds the backup's data at its
// previous LUN, and the replaced volume keeps its data and its snapshots.
func (w *world) restoreInPlace() {
	v := w.use(w.volumeToBackUp())
	own := slices.DeleteFunc(slices.Clone(w.backups), func(b *modelBackup) bool { return b.volume != v.uuid })
	if len(own) == 0 {
		own = append(own, w.backUp(v))
	}
	b := pick(w.rnd, own)
	w.write(v)
	w.addRepository()
	before := w.show(v)
	w.runJob("backup "+b.id+" is restored in place", b.path("restore-in-place"),
		api.BackupRestoreInPlace{BackupRestore: api.BackupRestore{Volume: before.Name, BackupOptions: w.newRequest()}})
	after := get[api.Volume](w, api.PathVolumes+"/"+before.Name)
	if after.UUID == v.uuid || !slices.Equal(after.LUNs, before.LUNs) {
		w.t.Fatalf("the volume was %s, and is %s", cluster.JSON(before), cluster.JSON(after))
	}
	restored := &modelVolume{uuid: after.UUID, name: after.Name, blockSize: v.blockSize, data: padded(b.data, len(v.data))}
	restored.replaced = append(slices.Clone(v.replaced), v.uuid)
	w.volumes, v.name = append(w.volumes, restored), w.show(v).Name
	w.setQuota(restored, api.NoSnapshotQuota) // the volume has inherited a quota
	w.checkVolume(restored)
	w.checkVolume(v)
	w.checkListed()
	w.erase(v) // schedules leave out a replaced volume, which the other operations do not expect
}

// restoreAllBackups verifies that every backup restores to the bytes of the model.
func (w *world) restoreAllBackups() {
	w.t.Helper()
	w.checkBackups()
	for _, v := range w.restoreBackups(w.backups...) {
		w.erase(v)
	}
}
