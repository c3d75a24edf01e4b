package recovery

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// awaitSetAside waits until exactly the given nodes have a set-aside replica, and returns the replicas.
func (w *world) awaitSetAside(nodes ...string) (found []api.LostVolume) {
	w.t.Helper()
	w.eventually(fmt.Sprint("the set-aside replicas are on ", nodes), func() error {
		l, err := api.Get[api.List[api.LostVolume]](w.t.Context(), running(w.members)[0].API(), api.PathLost)
		var on []string
		for _, x := range l.Items {
			on = append(on, x.Replicas...)
		}
		found = l.Items
		if err == nil && !slices.Equal(on, nodes) {
			err = fmt.Errorf("they are on %v", on)
		}
		return err
	})
	return found
}

// expectSector checks the first sector of a volume.
func (w *world) expectSector(volume, want string) {
	w.t.Helper()
	var got string
	w.eventually("volume "+volume+" is read", func() error {
		n, err := w.primary(volume)
		if err == nil {
			got, err = w.sector(n, volume, "")
		}
		return err
	})
	if got != want {
		w.t.Errorf("volume %s reads %q, want %q", volume, got, want)
	}
}

// adoptAsKept adopts a set-aside replica as the volume kept, and gives that volume a LUN.
func (w *world) adoptAsKept(s api.LostVolume) {
	w.t.Helper()
	n := running(w.members)[0]
	w.awaitSuggestion(n, "volume recover v --from "+s.UUID+" --as v-")
	w.must(n, "volume recover v --from %s --as kept", s.UUID)
	w.must(n, "lun create kept --target disks --lun 3")
}

func (w *world) awaitInSync(nodes ...string) {
	w.t.Helper()
	for _, n := range nodes {
		w.eventually(n+" is in sync", func() error { return w.inSync("v", n) })
	}
}

func (w *world) awaitNoSetAside() {
	w.t.Helper()
	w.awaitSetAside()
	w.eventually("no set-aside replica is reported or stored", func() error {
		s, err := w.status()
		left, _ := filepath.Glob(filepath.Join(w.Dir, "*/data/volumes/set-aside/*"))
		if len(left) > 0 || slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Code == api.ProblemReplicaSetAside }) {
			return fmt.Errorf("%v, %v", left, s.Problems)
		}
		return err
	})
}

// replicatedVolume creates volume v on the nodes, and writes "old" to it.
func (w *world) replicatedVolume(flags string, nodes ...string) {
	w.t.Helper()
	w.iqn = w.Nodes[0].OpenTarget(w.t.Context(), "disks")
	w.must(w.Nodes[0], "volume create v --size 8M --replicas %d --node %s %s", len(nodes), strings.Join(nodes, ","), flags)
	w.must(w.Nodes[0], "lun create v --target disks --lun 1")
	w.awaitInSync(nodes...)
	w.writeExtent(0, "old")
}

// hideDataFile renames the data file of a volume on a node that does not run.
func (w *world) hideDataFile(n *cluster.Node, id string) (restore func()) {
	rename := func(from, to string) {
		if err := os.Rename(from, to); err != nil {
			w.t.Fatal(err)
		}
	}
	image := filepath.Join(n.Dir, "data/volumes", id+".img")
	rename(image, image+".away")
	return func() { rename(image+".away", image) }
}

// The losers of a forced quorum keep their data, their snapshots and their keys.
func TestForcedQuorumSetsReplicasAside(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.replicatedVolume("--encrypt --integrity", "n1", "n2", "n3")
	w.eventually("n3 can serve alone after a power cut", func() error { return activeExtents(n3) })
	w.loseN3()
	w.writeExtent(0, "in the snapshot")
	w.must(n1, "snapshot create v before")
	w.eventually("the replicas have labeled the snapshot", func() error {
		for _, n := range w.Nodes[:2] {
			chains, _ := filepath.Glob(filepath.Join(n.Dir, "data/volumes/*.snap/chain.a"))
			if len(chains) == 0 {
				return errors.New(n.Name + " has no snapshot")
			}
			if b, _ := os.ReadFile(chains[0]); !strings.Contains(string(b), "before") {
				return errors.New(n.Name + " has not")
			}
		}
		return nil
	})
	w.writeExtent(0, "not on n3")
	w.powerOff(w.Nodes...)
	w.powerOn(n3)
	// Without a leader, n3 has not loaded the members from its Raft log. Its first plan must still list them.
	if _, p := w.forceable(); !slices.Equal(p.Lost, []string{"n1", "n2"}) {
		t.Fatalf("the plan lists these nodes as lost: %v", p.Lost)
	}
	w.confirmed(n3, "cluster force-quorum")
	w.awaitNoFence(n3)
	w.expectSector("v", "old")
	w.powerOn(w.Nodes...)
	w.eventually("every node votes", w.allVote)

	found := w.awaitSetAside("n1", "n2")
	w.awaitInSync("n1", "n2")
	w.powerOff(n1)
	w.powerOn(n1)
	w.eventually("every node votes", w.allVote)
	w.adoptAsKept(found[0])
	w.expectSector("kept", "not on n3")
	w.must(n3, "snapshot clone kept before past")
	w.must(n3, "lun create past --target disks --lun 4")
	w.expectSector("past", "in the snapshot")

	w.must(n3, "volume discard v --yes")
	w.awaitNoSetAside()
	w.must(n3, "volume handover v --to n2")
	w.expectSector("v", "old")
}

// A snapshot survives a forced quorum on a node that has missed it, even if no write followed it.
func TestForcedQuorumKeepsAMissedSnapshot(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.replicatedVolume("", "n1", "n3")
	w.eventually("the activity logs are empty", func() error { return errors.Join(activeExtents(n1), activeExtents(n3)) })
	w.loseN3()
	w.must(n1, "snapshot create v missed")
	w.powerOff(w.Nodes...)
	w.powerOn(n3)
	w.confirmed(n3, "cluster force-quorum")
	w.writeExtent(0, "new")
	w.powerOn(w.Nodes...)
	w.eventually("every node votes", w.allVote)

	w.awaitInSync("n1")
	w.eventually("the snapshot is recorded again", func() error {
		_, err := n3.Command(t.Context(), "clusteradm snapshot clone v missed past")
		return err
	})
	w.must(n3, "lun create past --target disks --lun 4")
	w.expectSector("past", "old")
	w.must(n3, "volume handover v --to n1")
	w.expectSector("v", "new")
	w.awaitNoSetAside()
}

// Of two replicas that return after a forced promotion, only the newer one is set aside.
func TestForcedPromotionSetsNewerReplicaAside(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	w.replicatedVolume("", "n1", "n2", "n3")
	n1, n2, n3 := w.Nodes[0], w.Nodes[1], w.Nodes[2]
	w.must(n3, "volume create log --size 1M --node n3")
	w.must(n3, "snapshot create v,log both")
	id := w.volume(n3, "v").UUID
	// A replica whose data file is missing falls behind, while its node keeps its vote.
	fallBehind := func(n *cluster.Node, text string) (restore func()) {
		w.powerOff(n)
		restore = w.hideDataFile(n, id)
		w.writeExtent(0, text)
		w.powerOn(n)
		w.eventually("every node votes", w.allVote)
		return restore
	}
	restoreN2 := fallBehind(n2, "not on n2")
	restoreN3 := fallBehind(n3, "only on n1")
	w.powerOff(n1)
	restoreN2()
	restoreN3()
	w.must(n3, "fence_manual n1 --yes-i-reset-it n1")
	w.must(n3, "volume force-promote v --node n3 --confirm v")
	w.awaitInSync("n2")
	w.powerOn(n1)
	w.awaitInSync("n1")

	aside := w.awaitSetAside("n1")[0]
	w.must(n3, "volume replica remove v n1 --yes")
	if _, err := api.Post[api.Done](t.Context(), n1.API(), api.PathLeave, api.Leave{}); err == nil ||
		!strings.Contains(err.Error(), "set-aside") {
		t.Fatalf("n1 left with a set-aside replica: %v", err)
	}
	w.adoptAsKept(aside)
	w.expectSector("kept", "only on n1")
	// The snapshot no longer belongs to the volumes with which it was taken.
	w.eventually("the adopted volume has the snapshot", func() error {
		s, err := api.Get[api.Snapshot](t.Context(), n3.API(), api.SnapshotPath("kept", "both"))
		if err == nil && len(s.Group) > 0 {
			t.Fatalf("the snapshot of the adopted volume covers %v", s.Group)
		}
		return err
	})
	w.expectSector("v", "not on n2")
	w.awaitNoSetAside()
	if err := w.replicasDiffer(); err != nil {
		t.Error(err)
	}
}

// An operator chooses the wrong one of two differing replicas.
func TestDisputeSetsLoserAside(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	w.replicatedVolume("", "n1", "n2")
	n1 := w.Nodes[0]
	w.must(n1, "volume handover v --to n1")
	images, _ := filepath.Glob(filepath.Join(w.Nodes[1].Dir, "data/volumes/*.img"))
	f, err := os.OpenFile(images[0], os.O_RDWR, 0)
	if err == nil {
		_, err = f.WriteString("rot")
		err = errors.Join(err, f.Sync(), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	w.must(n1, "volume verify v --from n2") // the first run only finds the difference
	w.awaitSuggestion(n1, "volume recover v --from")
	w.must(n1, "volume verify v --from n2")

	w.adoptAsKept(w.awaitSetAside("n1")[0])
	w.expectSector("kept", "old")
	w.expectSector("v", "rot")
	if err := w.replicasDiffer(); err != nil {
		t.Error(err)
	}
	w.must(n1, "volume replica add kept n3")
	w.eventually("the cluster has no problem", func() error {
		s, err := w.status()
		if err == nil && s.Health != api.HealthOK {
			err = fmt.Errorf("%v", s.Problems)
		}
		return err
	})
}
