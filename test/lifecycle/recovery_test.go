package lifecycle

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// recoveryKinds lists the faults after which an operator must choose between histories of the data.
var recoveryKinds = []kind{
	{name: "restore", weight: 1, needs: control, do: always((*world).restore), routes: []string{
		"POST " + api.PathRestore, "POST " + api.PathLost + "/{name}/adopt", "POST " + volumeRoute + "/accept"}},
	{name: "forced quorum", weight: 1, needs: control, do: always((*world).forceQuorum),
		routes: []string{"POST " + api.PathForce, "POST " + api.PathErasures + "/resume"}},
	{name: "forced promotion", weight: 1, needs: control, do: always((*world).forcePromote),
		routes: []string{"POST " + volumeRoute + "/force"}},
	{name: "moved replica", weight: 1, needs: control, format: 4, do: always((*world).promoteMoved)},
	{name: "dispute", weight: 1, needs: control, do: always((*world).dispute),
		routes: []string{"POST " + volumeRoute + "/verify", "DELETE " + api.PathLost + "/{name}"}},
}

const (
	passphrase = "correct horse battery"
	confirmed  = "absolutely"
	operator   = "model"
	reason     = "test"
)

func promotion(v api.Volume, node string) api.VolumeForce {
	return api.VolumeForce{Node: node, Confirm: v.Name, Operator: operator, Reason: reason}
}

func (w *world) others(n *cluster.Node) []*cluster.Node {
	return slices.DeleteFunc(slices.Clone(w.Nodes), func(x *cluster.Node) bool { return x == n })
}

// outdating lists changes that make a saved cluster misleading. Each function runs before the save,
// and returns what happens after it.
var outdating = []func(w *world) (after func()){
	func(w *world) func() { // the only copy of a snapshot moves
		v := w.use(w.volumeWith(1, 1))
		w.someSnapshot(v)
		return func() { w.move(v) }
	},
	func(w *world) func() { // a quota is lifted
		v := w.use(w.largeVolume())
		w.setQuota(v, tightQuota)
		return func() {
			w.setQuota(v, api.NoSnapshotQuota)
			w.takeSnapshot(v)
			w.overwrite(v)
		}
	},
	func(w *world) func() { // a volume grows
		v := w.use(w.volumeWith(2, 3))
		return func() { w.resize(v) }
	},
	func(w *world) func() { // an import finishes
		v := w.beginImport()
		return func() { w.finishImport(v) }
	},
	func(w *world) func() { // a volume is created
		return func() { w.someSnapshot(w.use(w.create(w.randomVolume()))) }
	},
}

// restore saves the cluster, changes it, destroys all Raft logs, and restores the saved cluster. Every
// replica survives, so no data may be missing, and a set-aside replica does not count.
func (w *world) restore() {
	var later []func()
	for _, i := range w.rnd.Perm(len(outdating))[:2] {
		later = append(later, outdating[i](w))
	}
	var saved api.Saved
	w.call("POST", api.PathSave, api.Save{Passphrase: passphrase}, &saved)
	w.logf("saved")
	for _, f := range later {
		f()
	}
	w.meanwhile(allNodes)
	w.settle()
	w.checkListed()
	records := list[api.Volume](w, api.PathVolumes)

	w.powerOff(w.Nodes...)
	for _, n := range w.Nodes {
		if err := os.RemoveAll(filepath.Join(data(n), "raft")); err != nil {
			w.t.Fatal(err)
		}
	}
	n := w.some()
	w.powerOn(n)
	w.recoverOn(n, func() error {
		q := api.Restore{File: saved.File, Passphrase: passphrase, Confirm: confirmed, Operator: operator, Reason: reason}
		var plan api.RestorePlan
		if err := w.send(n, "POST", api.PathRestorePlan, q, &plan); err != nil {
			return err
		}
		q.Lost = plan.Lost
		return w.send(n, "POST", api.PathRestore, q, nil)
	})
	var promoted []api.Volume
	if w.rnd.IntN(2) == 0 {
		w.powerOn(pick(w.rnd, w.others(n)))
		promoted = w.promoteWaiting(records)
	}
	w.powerOn(w.Nodes...)
	for _, record := range promoted {
		w.removeReplicasAgain(record)
	}
	w.reconcile(nil)
}

// recoverOn repeats the command that gives a single machine quorum, until the machine has it.
func (w *world) recoverOn(n *cluster.Node, command func() error) {
	w.t.Helper()
	w.logf("recovering on %s", n.Name)
	testwait.Until(w.t, n.Name+" has quorum", stepLimit, func() error {
		if q, err := n.Quorum(); err == nil && q.Quorate {
			return nil
		}
		return command()
	})
}

// promoteWaiting promotes one replica of a volume that waits for the machine that is still off. The
// replica was in sync according to records, so the promotion must lose nothing. It returns the records
// of the promoted volumes.
func (w *world) promoteWaiting(records []api.Volume) (promoted []api.Volume) {
	w.t.Helper()
	w.awaitMembers()
	for _, now := range list[api.Volume](w, api.PathVolumes) {
		i := slices.IndexFunc(records, func(r api.Volume) bool { return r.UUID == now.UUID })
		if i < 0 || now.Name == volume || now.State != "ready" ||
			!slices.ContainsFunc(now.Replicas, func(name string) bool { return !w.Node(name).Running() }) {
			continue
		}
		for _, name := range records[i].ISR {
			if w.Node(name).Running() && slices.Contains(now.Replicas, name) {
				err := w.try("POST", api.PathVolumes+"/"+now.UUID+"/force", promotion(now, name), nil)
				w.logf("promoting %s on %s: %v", now.Name, name, err)
				if err == nil {
					promoted = append(promoted, records[i])
				}
				break
			}
		}
	}
	return promoted
}

// removeReplicasAgain removes the replicas that a volume no longer had before the restore. A forced
// promotion keeps the replica of a node that is off, because the cluster cannot see that it was erased.
func (w *world) removeReplicasAgain(before api.Volume) {
	w.t.Helper()
	v := &modelVolume{uuid: before.UUID, name: before.Name}
	for _, node := range w.show(v).Replicas {
		if slices.Contains(before.Replicas, node) {
			continue
		}
		w.logf("%s loses its replica on %s again", v.name, node)
		testwait.Until(w.t, "the replica is removed", stepLimit, func() error {
			if !slices.Contains(w.show(v).Replicas, node) {
				return nil
			}
			// The record may list a snapshot only there, because that was removed after the save too.
			return w.try("DELETE", v.path("replicas", node)+"?discard_snapshots=1", nil, nil)
		})
	}
}

// history holds the data that an outdated replica has, by the UUID of the volume.
type history map[string]*outdated

// outdated is the data of an outdated replica.
type outdated struct {
	data      []byte
	snapshots []*modelSnapshot
	// served is set if the host has used this data since the recovery, so the volume must keep it.
	served bool
}

// outdate returns what a replica of v has if it misses all further changes.
func (v *modelVolume) outdate() *outdated {
	return &outdated{data: slices.Clone(v.data), snapshots: slices.Clone(v.snapshots)}
}

// now returns the current data of the volumes.
func (w *world) now() history {
	h := history{}
	for _, v := range w.volumes {
		h[v.uuid] = v.outdate()
	}
	return h
}

// diverge makes the host use the outdated data of v, which the cluster must be serving.
func (w *world) diverge(v *modelVolume, old *outdated) {
	w.t.Helper()
	fork := &modelVolume{uuid: v.uuid, name: v.name, blockSize: v.blockSize, data: old.data}
	got := w.readVolume(fork)
	fork.data = padded(old.data, len(got))
	w.same("the outdated replica of volume "+v.name, got, fork.data)
	w.write(fork)
	old.data, old.served = fork.data, true
}

// forceQuorum forces quorum on a machine while the others are off, and then starts the others.
func (w *world) forceQuorum() {
	n, old := w.some(), history{}
	var diverging *modelVolume
	switch w.rnd.IntN(4) {
	case 0: // the machine is up to date
		w.meanwhile(allNodes)
		w.settle()
	case 1:
		old = w.outdateErasure(n)
	default: // the machine misses some operations
		diverging = w.use(w.volumeWith(2, 3))
		n = w.Node(pick(w.rnd, w.show(diverging).Replicas))
		w.settle()
		old = w.now()
		w.awaitApplied(n)
		w.powerOff(n)
		w.without(n, func() {
			w.meanwhile(quorum)
			w.write(diverging)
		})
	}
	w.forceQuorumOn(n)
	if diverging != nil {
		// A replica that has lost power waits for the other replicas until it is promoted.
		testwait.Until(w.t, "the outdated replica serves", stepLimit, func() error {
			record := w.show(diverging)
			if !slices.ContainsFunc(record.Members, func(r api.Replica) bool { return r.Role == "serving" }) {
				return errors.Join(errors.New(record.Cause), w.promoteIfSuspended(record, n))
			}
			return nil
		})
		w.diverge(diverging, old[diverging.uuid])
	}
	w.powerOn(w.Nodes...)
	w.reconcile(old)
}

// forceQuorumOn cuts the power of all machines, and then forces quorum on n alone.
func (w *world) forceQuorumOn(n *cluster.Node) {
	w.t.Helper()
	w.powerOff(w.Nodes...)
	w.powerOn(n)
	w.recoverOn(n, func() error {
		var plan api.ForcePlan
		if err := w.send(n, "GET", api.PathForce, nil, &plan); err != nil {
			return err
		}
		return w.send(n, "POST", api.PathForce, api.Force{Lost: plan.Lost, Confirm: confirmed, Operator: operator, Reason: reason}, nil)
	})
}

// promoteMoved forces quorum on a machine that has missed the move of the other replica. If its own
// replica then waits, the operator promotes the moved one.
func (w *world) promoteMoved() {
	n := w.some()
	from, to := w.others(n)[0], w.others(n)[1]
	q := w.randomVolume()
	q.Replicas, q.Node = 2, from.Name+","+n.Name
	v := w.use(w.create(q))
	w.settle()
	w.write(v)
	old := w.now()
	w.awaitApplied(n)
	w.powerOff(n)
	w.without(n, func() {
		w.addReplica(v, to.Name, "")
		w.removeReplica(v, from.Name)
		w.write(v)
	})
	w.forceQuorumOn(n)
	w.powerOn(w.Nodes...)
	w.awaitMembers()
	testwait.Until(w.t, "a replica serves", stepLimit, func() error {
		if record := w.show(v); !served(record) {
			return errors.Join(errors.New(record.Cause), w.promoteIfSuspended(record, to))
		}
		return nil
	})
	w.logf("%s serves %s, which has moved to %s", w.show(v).Primary, v.name, to.Name)
	w.reconcile(old)
}

func (w *world) promoteIfSuspended(v api.Volume, n *cluster.Node) error {
	w.t.Helper()
	if !slices.ContainsFunc(v.Members, func(r api.Replica) bool { return r.Role == "suspended" }) {
		return nil
	}
	return w.try("POST", api.PathVolumes+"/"+v.UUID+"/force", promotion(v, n.Name), nil)
}

// awaitApplied waits until a machine has applied everything that the leader has applied by now.
func (w *world) awaitApplied(n *cluster.Node) {
	w.t.Helper()
	index := w.status().Index
	testwait.Until(w.t, n.Name+" has applied every change", stepLimit, func() error {
		s, err := api.Get[api.Status](w.t.Context(), n.API().WithHeader(api.HeaderForwarded, "host"), api.PathStatus)
		if err == nil && s.Index < index {
			err = fmt.Errorf("it is at index %d of %d", s.Index, index)
		}
		return err
	})
}

// outdateErasure stops n while its Raft log orders another machine to erase a replica. That machine
// then erases the replica, and receives a new and newer replica of the same volume.
func (w *world) outdateErasure(n *cluster.Node) history {
	others := w.others(n)
	keeper, eraser := others[0], others[1]
	q := w.randomVolume()
	q.Replicas, q.Node = 2, keeper.Name+","+eraser.Name
	v := w.use(w.create(q))
	w.settle()
	w.powerOff(eraser)
	w.awaitMembers()
	w.removeReplica(v, eraser.Name)
	w.awaitApplied(n)
	old := w.now()
	w.powerOff(n)
	w.powerOn(eraser)
	w.without(n, func() {
		w.addReplica(v, eraser.Name, "")
		w.removeReplica(v, keeper.Name)
		w.write(v)
	})
	return old
}

// forcePromote promotes an outdated replica while the machine with the newer one is off.
func (w *world) forcePromote() {
	v := w.use(w.volumeWith(2, 2))
	w.settle()
	replicas := w.show(v).Replicas
	i := w.rnd.IntN(2)
	behind, ahead := w.Node(replicas[i]), w.Node(replicas[1-i])
	old := history{v.uuid: v.outdate()}
	w.powerOff(behind)
	w.without(behind, func() {
		w.write(v)
		w.takeSnapshot(v)
		w.write(v)
	})
	w.powerOff(ahead)
	if w.rnd.IntN(2) == 0 {
		w.logf("the replica of %s on %s loses its metadata", v.name, ahead.Name)
		if err := os.Remove(filepath.Join(disk(ahead), v.uuid+".rep")); err != nil {
			w.t.Fatal(err)
		}
	}
	w.powerOn(behind)
	w.awaitMembers()
	before := w.show(v)
	testwait.Until(w.t, "the outdated replica is promoted", stepLimit, func() error {
		if w.show(v).Lineage != before.Lineage {
			return nil
		}
		reset := w.try("POST", api.PathFenceAck, api.FenceAck{Node: ahead.Name, Confirm: confirmed, Operator: operator, Reason: reason}, nil)
		if err := w.try("POST", v.path("force"), promotion(before, behind.Name), nil); err != nil {
			return errors.Join(err, reset)
		}
		return nil
	})
	w.diverge(v, old[v.uuid])
	w.powerOn(ahead)
	w.reconcile(old)
}

// dispute damages one of two replicas that have no checksums, and tries to move the correct replica
// away before the operator has chosen. The operator then chooses either replica. Sometimes the operator
// has already chosen the damaged one before the difference was known.
func (w *world) dispute() {
	v := w.use(w.volumeThat(func(r api.Volume) bool { return len(r.Replicas) == 2 && !r.Integrity && !r.Encrypted },
		func(q *api.VolumeCreate) { q.Replicas, q.Integrity, q.Encrypted = 2, false, false }))
	w.overwrite(v) // no snapshot shares the block that is damaged
	w.settle()
	w.removeSchedule()
	replicas := w.show(v).Replicas
	i := w.rnd.IntN(2)
	good, bad := w.Node(replicas[i]), w.Node(replicas[1-i])
	damaged := slices.Clone(v.data)
	copy(damaged, "rot-rot-")
	chosen, hasty := pick(w.rnd, []*cluster.Node{good, bad}), pick(w.rnd, []string{"", bad.Name})
	testwait.Until(w.t, "a verification finds the difference", stepLimit, func() error {
		f, err := os.OpenFile(replicaFile(bad, v.uuid), os.O_WRONLY, 0)
		if err != nil {
			w.t.Fatal(err)
		}
		_, err = f.Write(damaged[:sector])
		if err := errors.Join(err, f.Close()); err != nil {
			w.t.Fatal(err)
		}
		if result := w.verifyFrom(v, hasty); result.Differ == 0 {
			return errors.New(cluster.JSON(result))
		}
		return nil
	})
	awaitDispute := func(want bool) {
		testwait.Until(w.t, fmt.Sprint("status reports the dispute: ", want), stepLimit, func() error {
			if s := w.status(); (cluster.Problem(s, api.ProblemVolumeReplicasDiffer, w.show(v).Name) != nil) != want {
				return errors.New(cluster.JSON(s.Problems))
			}
			return nil
		})
	}
	awaitDispute(true)
	w.logf("the replica of %s on %s is damaged; the operator chooses %q and then %s", v.name, bad.Name, hasty, chosen.Name)
	w.logf("the evacuation returned %v", w.evacuate(good)) // the cluster may refuse it
	if slices.Contains(w.show(v).ISR, good.Name) {
		w.post(v.path("verify"), api.VolumeScrub{From: chosen.Name})
		awaitDispute(false)
	}
	w.reconcile(history{v.uuid: {data: damaged, snapshots: v.snapshots}})
}

// reconcile does what the manual asks of an operator after a recovery, and verifies that all data of
// the model still exists. A volume that is in old may continue with that data, if a set-aside replica
// has the rest.
func (w *world) reconcile(old history) {
	w.t.Helper()
	w.awaitMembers()
	w.removeSchedule()
	for _, v := range w.volumes {
		w.revive(v)
	}
	w.eraseAgain()
	for _, v := range slices.Clone(w.volumes) {
		w.account(v, old[v.uuid])
	}
	w.resumeErasure()
	w.settle()
	w.discardSetAside()
	w.makeRoom(nil)
}

// revive undeletes, adopts or accepts a volume, unless the recovered cluster already lists it.
func (w *world) revive(v *modelVolume) {
	w.t.Helper()
	testwait.Until(w.t, "DATA LOSS unless volume "+v.name+" is found", stepLimit, func() error {
		var record api.Volume
		err := w.try("GET", v.path(), nil, &record)
		switch {
		case err == nil && record.State == "loading":
			return errors.Join(errors.New("it is incomplete"), w.try("POST", v.path("accept"), nil, nil))
		case err == nil:
			v.name, v.deleted = record.Name, false
			return nil
		}
		return errors.Join(err,
			w.try("POST", api.PathDeleted+"/"+v.uuid+"/undelete", api.VolumeUndelete{}, nil),
			w.try("POST", api.PathLost+"/"+v.uuid+"/adopt", api.VolumeAdopt{}, nil))
	})
}

// eraseAgain erases the volumes that a command had erased in the lost history.
func (w *world) eraseAgain() {
	w.t.Helper()
	known := func(uuid string) bool { return len(w.where(func(v *modelVolume) bool { return v.uuid == uuid })) > 0 }
	for _, r := range list[api.Volume](w, api.PathVolumes) {
		if r.Name != volume && r.State != "removing" && !known(r.UUID) {
			w.erase(&modelVolume{uuid: r.UUID, name: r.Name})
		}
	}
	for _, r := range list[api.DeletedVolume](w, api.PathDeleted) {
		w.erase(&modelVolume{uuid: r.UUID, name: r.Name, deleted: true})
	}
}

// account finds the data and the snapshots of v after a recovery. They must be in the volume itself,
// or, if old is not nil, in its set-aside replicas. The model continues with what the volume has.
func (w *world) account(v *modelVolume, old *outdated) {
	w.t.Helper()
	if v.quota != 0 || w.show(v).Snapshots != nil && !w.show(v).Snapshots.Default {
		w.setQuota(v, v.quota)
	}
	w.await(v, "is served again", func(r api.Volume) bool {
		// After a forced quorum, the operator must confirm a replica that the cluster state does not list.
		if _, node, advised := strings.Cut(r.Command, "volume recover "+r.Name+" --from "); advised && old != nil &&
			!slices.Contains(r.Replicas, node) {
			w.logf("promoting %s on %s: %v", v.name, node, w.try("POST", v.path("force"), promotion(r, node), nil))
		}
		return served(r)
	})
	newest := v.data
	if old != nil {
		v.data = old.data[:min(len(old.data), len(newest))]
	}
	got := w.readVolume(v)
	if old == nil || !old.served && bytes.Equal(got, newest) {
		w.same("volume "+v.name+" after a recovery", got, newest)
		newest = nil
	} else {
		w.same("volume "+v.name+", which has neither its newest nor its outdated data", got, padded(old.data, len(got)))
	}
	v.data = got
	w.accountForRest(v, old, newest)
	w.repeatSnapshotChanges(v)
}

// accountForRest waits until each snapshot of v is found, and also the data newest unless that is nil.
// Only what the outdated replica has missed may be in a set-aside replica.
func (w *world) accountForRest(v *modelVolume, old *outdated, newest []byte) {
	w.t.Helper()
	missed := func(s *modelSnapshot) bool { return old != nil && !slices.Contains(old.snapshots, s) }
	missing := slices.Clone(v.snapshots)
	var adopted []*modelVolume
	testwait.Until(w.t, "DATA LOSS unless all data of volume "+v.name+" is found", stepLimit, func() error {
		if newest != nil || slices.ContainsFunc(missing, missed) {
			for _, a := range w.adoptSetAside(v) {
				adopted = append(adopted, a)
				if bytes.Equal(w.readVolume(a), newest) {
					newest = nil
				}
			}
		}
		all := w.snapshotsByVolume()
		var causes []string
		missing = slices.DeleteFunc(missing, func(s *modelSnapshot) bool {
			// A snapshot that only some replicas have may still leave with a replica that is set aside.
			own := findSnapshot(all[v.uuid], s.name)
			if s.expired || own.State == api.SnapshotReady && (!missed(s) || len(own.Missing) == 0) {
				return true
			}
			for _, a := range adopted {
				if x := findSnapshot(all[a.uuid], s.name); missed(s) && x.State == api.SnapshotReady {
					w.checkSnapshot(a, s, x.Nodes)
					v.forget(s)
					return true
				}
			}
			causes = append(causes, fmt.Sprintf("%s (state %q, cause %q)", s.name, own.State, own.Cause))
			return false
		})
		if newest != nil || len(missing) > 0 {
			return fmt.Errorf("the newest data is missing: %v; missing snapshots: %v", newest != nil, causes)
		}
		return nil
	})
	for _, a := range adopted {
		w.erase(a)
	}
}

// repeatSnapshotChanges repeats the removals, holds and releases that a recovery has undone.
func (w *world) repeatSnapshotChanges(v *modelVolume) {
	w.t.Helper()
	for _, x := range w.snapshotsByVolume()[v.uuid] {
		s, path := v.snapshot(x.Name), api.SnapshotPath(v.uuid, x.Name)
		switch held := s != nil && s.held; {
		case x.Held && !held:
			w.remove(path + "/hold")
		case !x.Held && held:
			w.post(path+"/hold", nil)
		}
		if s == nil && x.Purpose != "sync" && x.Purpose != "copy" {
			if x.Purpose == "rollback" && v.quota == tightQuota { // the cluster would refuse the removal
				w.setQuota(v, api.NoSnapshotQuota)
			}
			w.remove(path)
		}
	}
}
