package lifecycle

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const nodeRoute = api.PathNodes + "/{name}"

// nodeKinds lists the commands for nodes, and the faults from which the cluster must recover without
// a command.
var nodeKinds = []kind{
	{name: "label node", weight: 1, routes: []string{"POST " + nodeRoute + "/labels"}, do: always(func(w *world) {
		w.post(nodePath(w.some(), "labels"), api.NodeLabels{Set: api.Labels{api.LabelZone: pick(w.rnd, []string{"a", "b", "c"})}})
	})},
	{name: "drain", weight: 1, needs: control, routes: []string{"POST " + nodeRoute + "/drain"}, do: always(func(w *world) {
		n := w.some()
		w.whileWriting(w.someVolume(), func() {
			w.post(nodePath(n, "drain"), api.NodeDrainSet{On: true})
			testwait.Until(w.t, "the primaries leave "+n.Name, stepLimit, func() error {
				return w.noVolume(func(v api.Volume) bool { return v.Primary == n.Name && len(v.ISR) > 1 })
			})
			w.post(nodePath(n, "drain"), api.NodeDrainSet{})
		})
	})},
	{name: "evacuate", weight: 1, needs: control, routes: []string{"POST " + nodeRoute + "/evacuation"}, do: always(func(w *world) {
		n := w.Node(pick(w.rnd, w.show(w.volumeWith(1, 2)).Replicas))
		testwait.Until(w.t, n.Name+" is evacuated", stepLimit, func() error { return w.evacuate(n) })
	})},
	{name: "rebalance", weight: 1, needs: control, routes: []string{"POST " + api.PathRebalance}, do: always(func(w *world) {
		w.unbalance()
		w.post(api.PathRebalance, api.RebalanceStart{})
		w.awaitMoves(api.PathRebalance)
		w.remove(api.PathRebalance)
	})},
	{name: "stop rebalance", weight: 1, needs: control, routes: []string{"DELETE " + api.PathRebalance}, do: func(w *world) bool {
		w.unbalance()
		w.post(api.PathRebalance, api.RebalanceStart{})
		return w.try("DELETE", api.PathRebalance, nil, nil) == nil
	}},
	{name: "self-healing", weight: 1, needs: control, routes: []string{"POST " + api.PathSelfHealing}, do: always((*world).selfHeal)},
	{name: "join and leave", weight: 1, needs: control,
		routes: []string{"POST " + api.PathJoin, "POST " + api.PathLeave, "DELETE " + nodeRoute}, do: always(func(w *world) {
			v := w.volumeWith(1, 2)
			spare := w.joinSpare()
			w.addReplica(v, spare.Name, pick(w.rnd, w.show(v).Replicas))
			w.write(v)
			testwait.Until(w.t, spare.Name+" is evacuated", stepLimit, func() error { return w.evacuate(spare) })
			w.removeSpare(spare)
		})},
	{name: "rotate keys", weight: 1, needs: control, routes: []string{"POST " + api.PathKeys}, do: always(func(w *world) {
		w.post(api.PathKeys, api.RotateKeys{})
		testwait.Until(w.t, "the keys are rotated", stepLimit, func() error {
			if k := get[api.KeyChange](w, api.PathKeys); k.Phase != "done" {
				return errors.New(cluster.JSON(k))
			}
			return nil
		})
	})},
	{name: "restart", weight: 1, needs: control, do: always(func(w *world) { w.outage((*cluster.Node).Shutdown) })},
	{name: "power cut", weight: 1, needs: control, do: always(func(w *world) { w.outage((*cluster.Node).PowerCut) })},
	{name: "power cut of all nodes", weight: 1, needs: control, do: always(func(w *world) {
		w.whileWriting(w.someVolume(), func() {
			w.powerOff(w.Nodes...)
			w.Start()
			w.settle()
		})
	})},
	{name: "clock step", weight: 1, needs: control, testBuild: true, do: always((*world).stepClock)},
	{name: "incident", weight: 2, needs: control, testBuild: true, do: func(w *world) bool {
		if len(w.disks) == 0 {
			return w.playNext(&w.incidents, slices.Concat(events, worse))
		}
		return w.playNext(&w.incidents, slices.Concat(events, worse, diskFaults))
	}},
	{name: "maintenance", weight: 1, needs: control, testBuild: true, do: func(w *world) bool {
		return w.playNext(&w.routines, operations)
	}},
}

func nodePath(n *cluster.Node, segment string) string {
	return api.PathNodes + "/" + n.Name + "/" + segment
}

// noVolume returns an error if a volume meets the condition.
func (w *world) noVolume(bad func(api.Volume) bool) error {
	w.t.Helper()
	for _, v := range list[api.Volume](w, api.PathVolumes) {
		if bad(v) {
			return errors.New(cluster.JSON(v))
		}
	}
	return nil
}

// powerOff cuts the power of those machines that run, at the same moment.
func (w *world) powerOff(nodes ...*cluster.Node) {
	w.t.Helper()
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n *cluster.Node) bool { return !n.Running() })
	for _, n := range nodes {
		w.logf("%s loses power", n.Name)
		n.Signal(syscall.SIGSTOP)
	}
	for _, n := range nodes {
		n.PowerCut()
	}
	w.blackout = w.blackout || len(w.running()) < 2
}

// powerOn starts those machines that are off.
func (w *world) powerOn(nodes ...*cluster.Node) {
	w.t.Helper()
	for _, n := range nodes {
		if !n.Running() {
			w.logf("%s starts", n.Name)
			n.Start()
		}
	}
}

// without runs f after the cluster has noticed that a machine is off. Meanwhile the generator leaves
// out the volumes that have no replica on a running machine.
func (w *world) without(n *cluster.Node, f func()) {
	w.t.Helper()
	w.logf("%s is off", n.Name)
	w.awaitMembers()
	for _, v := range w.volumes {
		v.unreachable = v.deleted || !slices.ContainsFunc(w.show(v).ISR, func(name string) bool { return w.Node(name).Running() })
	}
	f()
	for _, v := range w.volumes {
		v.unreachable = false
	}
}

// outage stops a machine while the host writes, runs operations without it, and starts it again.
func (w *world) outage(stop func(*cluster.Node)) {
	v := w.volumeWith(2, 3)
	n := w.Node(pick(w.rnd, w.await(v, "is steady", steady).Replicas))
	w.settle()
	w.whileWriting(v, func() { stop(n) })
	w.without(n, func() { w.meanwhile(quorum) })
	w.whileWriting(w.volumeWith(2, 3), func() {
		w.powerOn(n)
		w.settle()
	})
}

// awaitMoves waits until every move of a rebalance or an evacuation has ended or is blocked.
func (w *world) awaitMoves(path string) {
	w.t.Helper()
	testwait.Until(w.t, "the moves end", stepLimit, func() error {
		r := get[api.Relocation](w, path)
		if r.State == api.RelocationRunning && slices.ContainsFunc(r.Moves, func(m api.Move) bool {
			return m.State == api.MovePending || m.State == api.MoveRunning
		}) {
			return errors.New(cluster.JSON(r))
		}
		return nil
	})
}

// evacuate moves the replicas that can move away from a machine, and then undrains the machine. It
// returns the cluster's refusal if no replica can move.
func (w *world) evacuate(n *cluster.Node) error {
	w.t.Helper()
	w.logf("evacuating %s", n.Name)
	if err := w.try("POST", nodePath(n, "evacuation"), nil, nil); err != nil {
		return err
	}
	w.awaitMoves(nodePath(n, "evacuation"))
	if n.Index <= copies {
		w.post(nodePath(n, "drain"), api.NodeDrainSet{})
	}
	return nil
}

// unbalance gives a rebalance something to do, by making one machine the primary of all its volumes.
func (w *world) unbalance() {
	w.t.Helper()
	n := w.some()
	for _, v := range list[api.Volume](w, api.PathVolumes) {
		if v.Primary != n.Name && slices.Contains(v.ISR, n.Name) {
			w.post(api.PathVolumes+"/"+v.UUID+"/handover", api.VolumeHandover{To: n.Name})
		}
	}
}

// selfHeal keeps a machine off until the cluster has rebuilt one of its replicas elsewhere.
func (w *world) selfHeal() {
	v := w.volumeWith(2, 2)
	w.settle()
	n := w.Node(pick(w.rnd, w.show(v).Replicas))
	on, short, usual := true, time.Second, 15*time.Minute
	w.post(api.PathSelfHealing, api.SelfHealingSet{Enabled: &on, Delay: &short})
	w.whileWriting(v, func() {
		w.powerOff(n)
		w.await(v, "is rebuilt", func(r api.Volume) bool {
			if len(r.ISR) == 2 && len(r.Replicas) == 3 && r.Checksums != nil {
				// The old replica stays while an earlier power cut has left blocks unverified.
				_ = w.try("POST", v.path("verify"), api.VolumeScrub{Accept: "current"}, nil) // the wait repeats it
			}
			return len(r.ISR) == 2 && !slices.Contains(r.Replicas, n.Name)
		})
	})
	w.post(api.PathSelfHealing, api.SelfHealingSet{Delay: &usual})
	w.powerOn(n)
}

// joinSpare joins an empty fourth machine.
func (w *world) joinSpare() *cluster.Node {
	w.t.Helper()
	first := w.Nodes[0]
	spare := w.Add(w.newName("spare"))
	spare.Env, spare.Programs = append(spare.Env, "BLOCKHOUSE_WALL="+filepath.Join(spare.Dir, "wall")), first.Programs
	w.forward(w.clock[first.Name], spare)
	spare.Start()
	testwait.Until(w.t, "a fourth machine joins", stepLimit, func() error {
		if s, err := spare.Status(); err == nil && s.Health != api.HealthUninit {
			return nil
		}
		var token api.Token
		w.call("POST", api.PathTokens, api.TokenCreate{}, &token)
		return w.send(spare, "POST", api.PathJoin, api.Join{Token: token.Secret, Address: first.IP + ":7420"}, nil)
	})
	w.awaitMembers()
	return spare
}

// removeSpare removes the machine of joinSpare, once its replicas have moved.
func (w *world) removeSpare(spare *cluster.Node) {
	w.t.Helper()
	testwait.Until(w.t, "the fourth machine leaves", stepLimit, func() error {
		if s, err := spare.Status(); err == nil && s.Health == api.HealthUninit {
			return nil
		}
		return w.send(spare, "POST", api.PathLeave, api.Leave{}, nil)
	})
	spare.Shutdown()
	w.Scrap(spare)
	w.remove(api.PathNodes + "/" + spare.Name)
}

// stepClock sets one clock wrong, usually the leader's, and runs operations until status reports it.
// A deleted volume and an undo snapshot above its quota are at stake, because both expire with time.
func (w *world) stepClock() {
	w.someDeleted()
	v := w.use(w.largeVolume())
	s := w.someSnapshot(v)
	w.overwrite(v)
	w.rollBack(v, s)
	w.setQuota(v, tightQuota)
	n := pick(w.rnd, []*cluster.Node{w.Leader(), w.Leader(), w.some()})
	by := pick(w.rnd, []time.Duration{-time.Hour, 8 * 24 * time.Hour, 40 * 24 * time.Hour})
	w.logf("the clock of %s steps by %v", n.Name, by)
	w.forward(by, n)
	testwait.Until(w.t, "status reports the clock", stepLimit, func() error {
		if s := w.status(); cluster.Problem(s, api.ProblemNodeClockSkew, n.Name) == nil {
			return fmt.Errorf("the problems are %s", cluster.JSON(s.Problems))
		}
		return nil
	})
	w.meanwhile(quorum)
	w.forward(-by, n)
}

// playNext plays the next event of a deck, which it refills from all. It reports false if YEAR_ONLY
// leaves no event. The events destroy whole disks and need a status without advice, so the operator
// first makes every volume redundant and ends what status would report.
func (w *world) playNext(deck *[]event, all []event) bool {
	if len(*deck) == 0 {
		*deck = slices.DeleteFunc(slices.Clone(all), func(e event) bool { return !selected(e.name) })
		w.rnd.Shuffle(len(*deck), func(i, j int) { (*deck)[i], (*deck)[j] = (*deck)[j], (*deck)[i] })
	}
	if len(*deck) == 0 {
		return false
	}
	w.removeSchedule()
	for _, n := range w.Nodes {
		w.post(nodePath(n, "labels"), api.NodeLabels{Remove: []string{api.LabelZone}})
	}
	for _, v := range slices.Clone(w.volumes) {
		if v.deleted {
			w.undelete(v)
		}
		if v.quota == tightQuota {
			w.setQuota(v, api.NoSnapshotQuota)
		}
		if len(w.show(v).Replicas) == 1 {
			w.addReplica(v, w.nodeWithout(v).Name, "")
		}
	}
	w.settle()
	w.checkListed()
	e := (*deck)[0]
	*deck = (*deck)[1:]
	w.play(e)
	return true
}
