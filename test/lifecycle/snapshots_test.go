package lifecycle

import (
	"bytes"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const (
	snapshotRoute = api.PathSnapshots + "/{volume}/{name}"
	scheduleRoute = api.PathSchedules + "/{name}"
	// snapshotSchedule is the name of the schedule, with which the names of its snapshots begin.
	snapshotSchedule = "monthly"
	schedulePath     = api.PathSchedules + "/" + snapshotSchedule
)

// snapshotKinds lists the operations on snapshots, clones and schedules.
var snapshotKinds = []kind{
	{name: "snapshot", weight: 9, needs: quorum, routes: []string{"POST " + api.PathSnapshots},
		do: always(func(w *world) { w.takeSnapshot(w.someVolume()) })},
	{name: "snapshot of a group", weight: 2, needs: quorum, routes: []string{"POST " + api.PathSnapshots},
		do: always(func(w *world) { w.takeSnapshot(w.twoVolumes()...) })},
	{name: "read snapshot", weight: 5, needs: quorum, do: onSnapshot(func(w *world, v *modelVolume, s *modelSnapshot) {
		w.checkSnapshot(v, s, findSnapshot(w.snapshotsByVolume()[v.uuid], s.name).Nodes)
	})},
	{name: "remove snapshot", weight: 3, needs: quorum, routes: []string{"DELETE " + snapshotRoute},
		do: onSnapshot((*world).removeSnapshot)},
	{name: "hold snapshot", weight: 2, needs: quorum, format: 4, routes: []string{"POST " + snapshotRoute + "/hold"},
		do: onSnapshot((*world).hold)},
	{name: "release snapshot", weight: 1, needs: quorum, format: 4, routes: []string{"DELETE " + snapshotRoute + "/hold"},
		do: onSnapshot(func(w *world, v *modelVolume, s *modelSnapshot) {
			w.hold(v, s)
			w.release(v, s)
		})},
	{name: "snapshot quota", weight: 2, needs: quorum, routes: []string{"POST " + volumeRoute + "/snapshot-quota"},
		do: onVolume(func(w *world, v *modelVolume) {
			w.setQuota(v, pick(w.rnd, []int64{tightQuota, ampleQuota, api.NoSnapshotQuota}))
		})},
	{name: "rollback", weight: 3, routes: []string{"POST " + snapshotRoute + "/rollback"}, do: onSnapshot((*world).rollBack)},
	{name: "rollback of a group", weight: 1, format: 4, routes: []string{"POST " + snapshotRoute + "/rollback"},
		do: always((*world).rollBackGroup)},
	{name: "abort rollback", weight: 1, routes: []string{"DELETE " + volumeRoute + "/rollback"}, do: (*world).abortRollback},
	{name: "clone snapshot", weight: 2, routes: []string{"POST " + api.PathVolumes},
		do: onSnapshot(func(w *world, v *modelVolume, s *modelSnapshot) { w.clone(v, s.name, s.data) })},
	{name: "clone volume", weight: 1, routes: []string{"POST " + api.PathVolumes},
		do: onVolume(func(w *world, v *modelVolume) { w.clone(v, "", v.data) })},
	{name: "view snapshot", weight: 1, routes: []string{"POST " + api.PathVolumes},
		do: onSnapshot(func(w *world, v *modelVolume, s *modelSnapshot) {
			name := w.newName("view")
			view := w.add(api.VolumeCreate{Name: name, RequestID: name,
				Source: &api.VolumeSource{Volume: v.uuid, Snapshot: s.name, ReadOnly: true}}, s.data)
			w.write(v)
			w.checkVolume(view)
			w.erase(view)
		})},
	{name: "run schedule", weight: 2, routes: []string{"POST " + api.PathSchedules, "POST " + scheduleRoute + "/run"},
		do: always((*world).runSchedule)},
	{name: "stop schedule", weight: 1, routes: []string{"POST " + scheduleRoute + "/stop"}, do: func(w *world) bool {
		w.addSchedule()
		w.post(schedulePath+"/run", nil)
		stopped := w.try("POST", schedulePath+"/stop", nil, nil) == nil
		w.awaitRun()
		return stopped
	}},
	{name: "remove schedule", weight: 1, routes: []string{"DELETE " + scheduleRoute}, do: always(func(w *world) {
		w.addSchedule()
		w.removeSchedule()
	})},
}

// onSnapshot returns an operation that applies f to a random snapshot.
func onSnapshot(f func(*world, *modelVolume, *modelSnapshot)) func(*world) bool {
	return always(func(w *world) {
		v := w.someVolume()
		f(w, v, w.someSnapshot(v))
	})
}

// someSnapshot returns a random snapshot of v that must stay. If there is none, it takes one.
func (w *world) someSnapshot(v *modelVolume) *modelSnapshot {
	w.t.Helper()
	lasting := slices.DeleteFunc(slices.Clone(v.snapshots), func(s *modelSnapshot) bool { return s.expired || s.data == nil })
	if len(lasting) > 0 {
		s := pick(w.rnd, lasting)
		w.logf("on snapshot %s", s.name)
		return s
	}
	if v.quota == tightQuota {
		w.setQuota(v, api.NoSnapshotQuota)
	}
	s := v.snapshot(w.takeSnapshot(v))
	w.write(v)
	return s
}

// twoVolumes returns two different usable volumes.
func (w *world) twoVolumes() []*modelVolume {
	w.t.Helper()
	first := w.use(w.someVolume())
	return []*modelVolume{first, w.volumeThat(func(r api.Volume) bool { return r.UUID != first.uuid }, func(*api.VolumeCreate) {})}
}

// trimSnapshots removes random snapshots, other than keep, until v has room for one more.
func (w *world) trimSnapshots(v *modelVolume, keep *modelSnapshot) {
	w.t.Helper()
	for len(v.snapshots) >= maxSnapshots {
		if s := pick(w.rnd, v.snapshots); s != keep {
			w.removeSnapshot(v, s)
		}
	}
}

// takeSnapshot takes one snapshot of the volumes and returns its name.
func (w *world) takeSnapshot(volumes ...*modelVolume) string {
	w.t.Helper()
	q := api.SnapshotCreate{Name: w.newName("s"), IfNotExists: true}
	for _, v := range volumes {
		w.trimSnapshots(v, nil)
		q.Volumes = append(q.Volumes, v.uuid)
	}
	w.post(api.PathSnapshots, q)
	for _, v := range volumes {
		w.logf("took %s@%s", v.name, q.Name)
		v.snapshots = append(v.snapshots, &modelSnapshot{name: q.Name, data: slices.Clone(v.data)})
	}
	return q.Name
}

func (w *world) removeSnapshot(v *modelVolume, s *modelSnapshot) {
	w.t.Helper()
	w.logf("removing %s@%s", v.name, s.name)
	if s.held {
		w.release(v, s)
	}
	if s.exemptUntil != 0 && v.quota == tightQuota { // the cluster would refuse the removal
		w.setQuota(v, api.NoSnapshotQuota)
	}
	w.remove(api.SnapshotPath(v.uuid, s.name))
	v.forget(s)
}

func (w *world) hold(v *modelVolume, s *modelSnapshot) {
	w.t.Helper()
	w.post(api.SnapshotPath(v.uuid, s.name)+"/hold", nil)
	s.held = true
}

func (w *world) release(v *modelVolume, s *modelSnapshot) {
	w.t.Helper()
	w.remove(api.SnapshotPath(v.uuid, s.name) + "/hold")
	s.held = false
}

func (w *world) setQuota(v *modelVolume, bytes int64) {
	w.t.Helper()
	w.logf("the quota of %s is %d", v.name, bytes)
	w.applyRetention(v, nil) // the previous quota may have evicted any snapshot until now
	w.post(v.path("snapshot-quota"), api.SnapshotQuota{Bytes: bytes, Force: true})
	v.quota = bytes
}

// addUndo adds the snapshot that a rollback takes first.
func (w *world) addUndo(v *modelVolume, name string) {
	v.snapshots = append(v.snapshots, &modelSnapshot{name: name, data: slices.Clone(v.data), exemptUntil: w.majorityClock() + undoGrace})
}

// beginRollback starts a rollback, and returns the contents that the volume has when it is complete.
func (w *world) beginRollback(v *modelVolume, s *modelSnapshot) []byte {
	w.t.Helper()
	undo := w.newName("undo")
	w.post(api.SnapshotPath(v.uuid, s.name)+"/rollback", api.SnapshotRollback{RequestID: undo, UndoName: undo})
	w.addUndo(v, undo)
	return padded(s.data, len(v.data))
}

func (w *world) rollBack(v *modelVolume, s *modelSnapshot) {
	w.t.Helper()
	w.trimSnapshots(v, s)
	v.data = w.beginRollback(v, s)
	w.await(v, "has been rolled back", served)
	w.checkVolume(v)
}

// rollBackGroup takes a snapshot of two volumes, changes both, and rolls them back together.
func (w *world) rollBackGroup() {
	group := w.twoVolumes()
	for _, v := range group {
		if v.quota == tightQuota {
			w.setQuota(v, api.NoSnapshotQuota)
		}
	}
	name, undo := w.takeSnapshot(group...), w.newName("undo")
	for _, v := range group {
		w.write(v)
		w.trimSnapshots(v, v.snapshot(name))
	}
	w.post(api.SnapshotPath(group[0].uuid, name)+"/rollback", api.SnapshotRollback{RequestID: undo, UndoName: undo, Together: true})
	for _, v := range group {
		w.addUndo(v, undo)
		v.data = slices.Clone(v.snapshot(name).data)
		w.await(v, "has been rolled back", served)
		w.checkVolume(v)
	}
}

// abortRollback aborts a rollback right after its start. It reports false if the rollback was faster.
// Each sector must then have its previous contents or those of the snapshot.
func (w *world) abortRollback() bool {
	v := w.someVolume()
	s := w.someSnapshot(v)
	w.trimSnapshots(v, s)
	w.overwrite(v)
	complete := w.beginRollback(v, s)
	aborted := w.try("DELETE", v.path("rollback"), nil, nil) == nil
	w.await(v, "is served", served)
	got := w.readVolume(v)
	for o := 0; o < len(v.data); o += sector {
		if !aborted || bytes.Equal(got[o:o+sector], complete[o:o+sector]) {
			copy(v.data[o:o+sector], complete[o:])
		}
	}
	w.same("volume "+v.name+" after an aborted rollback", got, v.data)
	return aborted
}

// clone clones a snapshot with the given data, or the volume itself if snapshot is empty. The host
// then writes to both volumes, usually while the clone is still copying.
func (w *world) clone(v *modelVolume, snapshot string, data []byte) {
	w.t.Helper()
	w.makeRoom(v)
	q := w.randomVolume()
	q.BlockSize, q.Size = 0, int64(len(data)+pick(w.rnd, []int{0, 0, 8192}))
	q.Source = &api.VolumeSource{Volume: v.uuid, Snapshot: snapshot}
	clone := w.add(q, data)
	w.write(clone)
	w.write(v)
	w.checkVolume(clone)
}

func (w *world) addSchedule() {
	w.t.Helper()
	w.post(api.PathSchedules, api.ScheduleCreate{Name: snapshotSchedule, When: "monthly",
		ScheduleJob: api.ScheduleJob{Snapshot: &api.SnapshotJob{Selector: "app=shop", Keep: scheduleKeeps}}})
}

func (w *world) removeSchedule() {
	w.t.Helper()
	w.remove(schedulePath)
}

// awaitRun waits until the schedule has no run in progress, and returns its latest run.
func (w *world) awaitRun() api.ScheduleRun {
	w.t.Helper()
	return w.awaitRunOf(schedulePath)
}

// awaitRunOf is awaitRun for the schedule with the given path.
func (w *world) awaitRunOf(path string) (run api.ScheduleRun) {
	w.t.Helper()
	testwait.Until(w.t, "the run of the schedule ends", stepLimit, func() error {
		runs := get[api.Schedule](w, path).Runs
		if len(runs) == 0 {
			return nil
		}
		if run = runs[0]; run.State == api.RunRunning {
			return errors.New(cluster.JSON(run))
		}
		return nil
	})
	return run
}

// runSchedule makes the schedule take a snapshot of at least one volume, whose contents are known.
func (w *world) runSchedule() {
	v := w.someVolume()
	w.post(v.path("labels"), api.VolumeLabels{Set: api.Labels{"app": "shop"}})
	w.await(v, "is steady", steady)
	w.addSchedule()
	testwait.Until(w.t, "a run of the schedule succeeds", stepLimit, func() error {
		before := w.awaitRun()
		w.post(schedulePath+"/run", nil)
		run := w.awaitRun()
		i := slices.IndexFunc(run.Items, func(x api.RunItem) bool { return x.Name == w.show(v).Name && x.State == api.RunOK })
		if run.Number == before.Number || i < 0 {
			return errors.New(cluster.JSON(run))
		}
		w.applyRetention(v, w.snapshotsByVolume()[v.uuid])
		if s := v.snapshot(run.Items[i].Detail); s != nil {
			s.data = slices.Clone(v.data)
		} else if v.quota != tightQuota {
			w.t.Fatalf("DATA LOSS: the snapshot of this run is not listed: %s", cluster.JSON(run))
		}
		return nil
	})
}
