package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/block/replica/meta"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// replicasDiffer returns an error if the in-sync replicas of volume v are not equal. No host may
// write meanwhile.
func (w *world) replicasDiffer() error {
	w.t.Helper()
	var v api.Volume
	w.eventually("every replica of v is in sync", func() error {
		s, err := w.status()
		if i := slices.IndexFunc(s.Volumes, func(x api.Volume) bool { return x.Name == "v" }); i >= 0 {
			v = s.Volumes[i]
		}
		if len(v.ISR) < 2 || len(v.ISR) != len(v.Replicas) || v.Health == api.HealthFaulted {
			return errors.Join(fmt.Errorf("%v are in sync", v.ISR), err)
		}
		return nil
	})
	var first []byte
	for _, n := range w.members {
		if !slices.Contains(v.ISR, n.Name) {
			continue
		}
		b, err := os.ReadFile(filepath.Join(n.Dir, "data/volumes", v.UUID+".img"))
		if err != nil {
			w.t.Fatal(err)
		}
		if b = b[:v.Size]; first != nil && !bytes.Equal(b, first) {
			return fmt.Errorf("the replicas %v are in sync, and that on %s differs", v.ISR, n.Name)
		}
		first = b
	}
	return nil
}

// threeReplicas creates volume v with two extents and a replica on each node, and writes to the second.
func (w *world) threeReplicas() {
	w.t.Helper()
	n1 := w.Nodes[0]
	w.iqn = n1.OpenTarget(w.t.Context(), "disks")
	w.must(n1, "lun create v --target disks --size %dM --lun 1 --replicas 1 --node n1", 2*core.ExtentSize>>20)
	for _, n := range w.Nodes[1:] {
		w.must(n1, "volume replica add v %s", n.Name)
		w.eventually("the replica is in sync", func() error { return w.inSync("v", n.Name) })
	}
	w.writeExtent(1, "old")
}

// writeExtent writes to the first sector of an extent of volume v, through its primary.
func (w *world) writeExtent(extent int64, text string) {
	w.t.Helper()
	w.writeAt(extent*core.ExtentSize, text)
}

// writeAt writes to the sector at an offset of volume v, through its primary.
func (w *world) writeAt(offset int64, text string) {
	w.t.Helper()
	w.eventually("a write succeeds", func() error {
		n, err := w.primary("v")
		if err == nil {
			_, err = w.sectorAt(n, "v", offset, text)
		}
		return err
	})
}

// loseN3 cuts the power of n3 once n3 has applied every earlier change.
func (w *world) loseN3() {
	w.t.Helper()
	w.must(w.Nodes[2], "token create") // a later entry commits the last change
	w.awaitApplied(w.Nodes[2])
	w.powerOff(w.Nodes[2])
}

// writeWithoutN3 makes a write of which no activity log keeps a trace.
func (w *world) writeWithoutN3() {
	w.t.Helper()
	w.writeExtent(0, "not on n3")
	w.eventually("the activity logs no longer have that write", func() error {
		return errors.Join(activeExtents(w.Nodes[0]), activeExtents(w.Nodes[1]))
	})
	w.writeExtent(1, "new")
}

// forceOnN3 cuts the power of all nodes, forces the quorum on n3, and starts the others again.
func (w *world) forceOnN3() {
	w.t.Helper()
	w.powerOff(w.Nodes...)
	w.Nodes[2].Start()
	w.confirmed(w.Nodes[2], "cluster force-quorum")
	w.powerOn(w.Nodes...)
	w.eventually("every node votes", w.allVote)
}

// servedReplicasDiffer is replicasDiffer once a node serves the volume.
func (w *world) servedReplicasDiffer() error {
	w.t.Helper()
	w.eventually("the volume is served", func() error {
		n, err := w.primary("v")
		if err == nil {
			_, err = w.sector(n, "v", "")
		}
		return err
	})
	return w.replicasDiffer()
}

// divergedReplicas writes to a volume while n3 is off, and then forces the quorum on n3. Its log
// still has every replica in sync.
func divergedReplicas(w *world) error {
	w.threeReplicas()
	w.loseN3()
	w.writeWithoutN3()
	w.forceOnN3()
	return w.servedReplicasDiffer()
}

// The log of n3 has a volume as deleted that the discarded history undeleted and wrote to.
func TestUndeleteAfterAForcedQuorum(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestVolumeChangedBeforeAForcedQuorum
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	undelete := func(n *cluster.Node) {
		w.must(n, "volume undelete v")
		w.must(n, "lun create v --target disks --lun 1")
	}
	w.threeReplicas()
	w.must(n1, "lun delete v --yes")
	w.must(n1, "volume delete v --yes")
	dates := regexp.MustCompile(`[0-9]{4}-[0-9]{2}-[0-9]{2}`)
	expires := func(n *cluster.Node) bool {
		return len(dates.FindAllString(w.must(n, "volume list --deleted"), -1)) > 1
	}
	w.eventually("the deleted volume has an expiry", func() error {
		if !expires(n1) {
			return errors.New("it has none")
		}
		return nil
	})
	w.loseN3()
	undelete(n1)
	w.writeWithoutN3()
	w.forceOnN3()
	if expires(n3) {
		t.Error("a volume that was in use will be erased automatically")
	}
	undelete(n3)
	if err := w.servedReplicasDiffer(); err != nil {
		t.Error(err)
	}
}

// forceAfterAMissedMove moves the only replica of v from n1 to n2, and then forces the quorum on n3, whose log
// has n2 as a new replica. The command begin starts the move, and the commands in finish complete it.
func (w *world) forceAfterAMissedMove(begin string, finish ...string) {
	t, n1, n2 := w.t, w.Nodes[0], w.Nodes[1]
	t.Helper()
	w.addLUN("n1")
	images, _ := filepath.Glob(filepath.Join(n1.Dir, "data/volumes/*.img"))
	obstacle := filepath.Join(n2.Dir, "data/volumes", filepath.Base(images[0])) // stands for a long synchronization
	if err := os.MkdirAll(filepath.Join(obstacle, "x"), 0o700); err != nil {
		t.Fatal(err)
	}
	w.must(n1, "%s", begin)
	w.loseN3()
	if err := os.RemoveAll(obstacle); err != nil {
		t.Fatal(err)
	}
	w.eventually("n2 is in sync", func() error { return w.inSync("v", "n2") })
	for _, command := range finish {
		w.must(n1, "%s", command)
	}
	w.eventually("the old replica is erased", func() error {
		if _, err := os.Stat(images[0]); err == nil {
			return errors.New("it is still there")
		}
		return nil
	})
	w.rewrite("v")
	w.forceOnN3()
}

func TestForcedQuorumDuringAMove(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n3 := w.Nodes[2]
	w.forceAfterAMissedMove("volume replica add v n2", "volume handover v --to n2", "volume replica remove v n1 --yes")
	w.awaitSuggestion(n3, "volume recover v --from n2")
	w.awaitRefusal(n3, "volume replica remove v n2 --yes", "may have the newest data that remains")
	w.must(n3, "volume recover v --from n2 --confirm v")
	w.rewrite("v")
}

// No command treats the replica on n2 as empty because the record says that it is unfinished.
func TestForcedQuorumDuringAReplacement(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestForcedQuorumDuringAMove
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	const promote = "volume recover v --from n2"
	w.forceAfterAMissedMove("volume replica replace v n1 n2 --yes")
	w.awaitSuggestion(n3, promote)
	w.awaitRefusal(n3, "volume replica replace v n1 n3 --yes", "may have the newest data that remains")
	w.powerOff(n1)
	w.must(n3, "fence_manual n1 --yes-i-reset-it n1")
	w.awaitRefusal(n3, "node replace n1 --give-up v --yes", promote)
	w.must(n3, promote+" --confirm v")
	w.rewrite("v")
}

// awaitSuggestion waits until status on a node suggests a command.
func (w *world) awaitSuggestion(n *cluster.Node, command string) {
	w.t.Helper()
	w.eventually("status suggests "+command, func() error {
		if !suggests(n, command) {
			return errors.New("it does not")
		}
		return nil
	})
}

// activeExtents returns an error while the activity log of the only replica on a node is not empty.
func activeExtents(n *cluster.Node) error {
	files, _ := filepath.Glob(filepath.Join(n.Dir, "data/volumes/*.rep"))
	if len(files) != 1 {
		return fmt.Errorf("%s has the replicas %v", n.Name, files)
	}
	d, err := meta.Look(files[0], strings.TrimSuffix(filepath.Base(files[0]), ".rep"))
	if err == nil && len(d.Active) > 0 {
		err = fmt.Errorf("%s has %d active extents", n.Name, len(d.Active))
	}
	return err
}

// The majority moves a volume to n2, and the quorum is forced on n3, which has the older replica.
// Later writes to that replica survive a restore, regardless of which history the saved file is
// from.
func TestDiscardedReplicaLosesARestore(t *testing.T) {
	t.Parallel()
	t.Run("saved before the forced quorum", func(t *testing.T) { discardedReplica(t, true) })
	t.Run("saved after it", func(t *testing.T) {
		testproc.Tier(t, testproc.Soak)
		discardedReplica(t, false)
	})
}

func discardedReplica(t *testing.T, savedBefore bool) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2 := w.Nodes[0], w.Nodes[1]
	w.addLUN("n3")
	w.must(n1, "volume replica add v n1")
	w.eventually("n3 knows that n1 is in sync", func() error { return w.inSync("v", "n1") })
	w.loseN3()
	w.must(n1, "volume replica add v n2")
	w.eventually("n2 is in sync", func() error { return w.inSync("v", "n2") })
	w.must(n1, "volume replica remove v n3 --yes")
	for _, to := range []string{"n2", "n1", "n2"} { // each handover raises the epoch
		w.must(n1, "volume handover v --to %s", to)
	}
	w.must(n1, "volume replica remove v n1 --yes")
	w.save()
	w.forceOnN3()
	w.rewrite("v")
	kept := w.awaitSetAside("n2")[0]
	if !savedBefore {
		w.save()
	}
	w.powerOff(w.Nodes...)
	for _, n := range w.Nodes {
		w.lose(n, "raft")
	}
	// A node that stops before it sets the replica aside still has the marked replica in its place.
	dir := filepath.Join(n2.Dir, "data/volumes")
	files, _ := filepath.Glob(filepath.Join(dir, "set-aside", kept.UUID, kept.SetAside.VolumeUUID+".*"))
	for _, f := range files {
		if err := os.Rename(f, filepath.Join(dir, filepath.Base(f))); err != nil {
			t.Fatal(err)
		}
	}
	w.lose(n2, "volumes/set-aside")
	if marks, _ := filepath.Glob(filepath.Join(dir, "*.anew")); len(marks) == 0 {
		t.Fatal("the replica on n2 has no mark")
	}
	n2.Start() // the discarded replica is the first that the restored cluster sees
	w.confirmed(n2, w.restoreCommand())
	if savedBefore { // the file names n2 alone, and status must still ask for the other nodes first
		w.eventually("status asks for n1 and n3", func() error {
			if _, text := n2.Told(t.Context()); !strings.Contains(text, "bring n1 and n3 back") {
				return errors.New("it does not")
			}
			return nil
		})
	}
	w.powerOn(w.Nodes...)
	w.rewrite("v")
}
