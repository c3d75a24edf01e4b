package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// This file tests rollbacks to a state from which some nodes or replicas are missing.

// grow saves a cluster of one node, and then joins two more.
func grow(t *testing.T) *world {
	t.Helper()
	w := newCluster(t, setup{nodes: 1})
	w.save()
	for _, name := range []string{"n2", "n3"} {
		n := w.Add(name)
		n.Start()
		n.Join(w.Nodes[0])
		w.members = append(w.members, n)
	}
	w.eventually("every node votes", w.allVote)
	return w
}

// A blank machine restores a file that predates n2 and n3, although they are still running. The
// restore requires a confirmation. After a false confirmation, the two histories detect each other
// and stop.
func TestRestoreNextToLaterMembers(t *testing.T) {
	t.Parallel()
	t.Run("with the same keys", func(t *testing.T) {
		t.Parallel()
		w := grow(t)
		w.restoreBlank()
		w.stopped("cluster recover", w.Nodes...)
	})
	t.Run("with newer keys", func(t *testing.T) {
		testproc.Tier(t, testproc.Soak)
		t.Parallel()
		w := grow(t)
		w.must(w.Nodes[0], "cluster rotate-keys --yes")
		w.restoreBlank()
		w.stopped("leave --force", w.Nodes[0])
		w.must(w.Nodes[1], "token create") // a node with old keys cannot stop the cluster
	})
}

// stopped waits until the nodes have stopped and suggest command.
func (w *world) stopped(command string, nodes ...*cluster.Node) {
	w.t.Helper()
	w.eventually("the nodes stop", func() error {
		for _, n := range nodes {
			if q, err := n.Quorum(); err != nil || q.Quorate || !suggests(n, command) {
				return fmt.Errorf("%s has not stopped", n.Name)
			}
		}
		return nil
	})
}

// restoreBlank restores the saved cluster on an empty n1.
func (w *world) restoreBlank() {
	t, n1 := w.t, w.Nodes[0]
	t.Helper()
	w.powerOff(n1)
	w.lose(n1, ".")
	n1.Start()
	if out, err := w.run(n1, "%s", w.restoreCommand()); err == nil ||
		!strings.Contains(out, "every node that joined after the save") {
		t.Fatalf("the restore does not ask, or does not name the risk: %v\n%s", err, out)
	}
	// The command fails if the histories meet before it returns.
	if out, err := w.run(n1, "%s --yes-i-reset-them n1", w.restoreCommand()); err != nil &&
		!strings.Contains(out, "detected another partition that is still running") {
		t.Fatal(err)
	}
}

// A node that lost only its Raft log still has a record of the later members, and the restore lists
// them. They cannot rejoin a state from before their join, so status suggests the steps to bring
// them back.
func TestLaterMembersReturnAfterARestore(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestRestoreNextToLaterMembers
	t.Parallel()
	w := grow(t)
	n1 := w.Nodes[0]
	w.powerOff(w.Nodes...)
	w.lose(n1, "raft")
	n1.Start()
	if out, err := w.run(n1, "%s", w.restoreCommand()); err == nil || !strings.Contains(out, "--yes-i-reset-them n2,n3") {
		t.Fatalf("the restore does not name the later members: %v\n%s", err, out)
	}
	w.confirmed(n1, w.restoreCommand())
	w.addService("")
	w.recover(w.Nodes)
}

func incarnation(w *world, n *cluster.Node) uint64 {
	w.t.Helper()
	var x api.Node
	w.eventually(n.Name+" is online", func() (err error) {
		if x, err = api.Get[api.Node](w.t.Context(), n.API(), api.PathNodes+"/"+n.Name); err == nil && x.State != api.NodeOnline {
			err = errors.New(string(x.State))
		}
		return errors.Join(err, w.allVote())
	})
	return x.Incarnation
}

// A node that was admitted again after the save returns without a reboot, in a higher incarnation.
func TestIncarnationContinuesAfterARestore(t *testing.T) {
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n2 := w.Nodes[0], w.Nodes[1]
	w.save()
	for range 2 {
		n2.Stop()
		n2.Start()
		incarnation(w, n2)
	}
	before := incarnation(w, n2)
	for _, n := range w.Nodes {
		n.Kill()
		w.lose(n, "raft")
	}
	n1.Start()
	w.confirmed(n1, w.restoreCommand())
	w.powerOn(w.Nodes...)
	if after := incarnation(w, n2); before < 2 || after <= before {
		t.Errorf("n2 was in incarnation %d, and is in %d after the restore", before, after)
	}
}

// The only replica of a volume moves while n3 is off, and then the quorum is forced on n3.
func TestReplicaMovedBeforeAForcedQuorum(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestForcedQuorumDuringAMove
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.addLUN("n1")
	w.awaitApplied(n3)
	w.powerOff(n3)
	w.must(n1, "fence_manual n3 --yes-i-reset-it n3")
	w.must(n1, "volume replica replace v n1 n2 --yes")
	w.eventually("the old replica is erased", func() error {
		if files, _ := filepath.Glob(filepath.Join(n1.Dir, "data/volumes/*.img")); len(files) > 0 {
			return fmt.Errorf("n1 has %v", files)
		}
		return nil
	})
	w.rewrite("v")
	w.forceOnN3()

	const advice = "volume recover v --from n2"
	if err := w.either("status names the replica on n2", func() bool { return suggests(n3, advice) }, w.twoSides); err != nil {
		t.Fatal(err)
	}
	w.must(n3, "%s --confirm v", advice)
	w.rewrite("v")
}

// The cluster is restored on a machine that replaced n3 after the save.
func TestRestoreOnAReplacement(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestRestoreAfterAllRaftLogsAreLost
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	w.addPowerSwitch("n3")
	w.save()
	n := w.replaceNode(w.Nodes[2])
	w.eventually("every node votes", w.allVote)
	w.powerOff(w.members...)
	w.lose(n, "raft")
	n.Start()
	w.confirmed(n, w.restoreCommand())
	if methods := w.must(n, "fence method list"); strings.Contains(methods, "pdu") {
		t.Errorf("the new n3 has the power switch of the old one:\n%s", methods)
	}
}

// A removed node runs with its old log while the members have lost theirs. Each refusal names a step
// that works.
func TestRestoreNextToARemovedNode(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestRestoreAfterAllRaftLogsAreLost
	t.Parallel()
	w := newCluster(t, setup{nodes: 3})
	n1, n3 := w.Nodes[0], w.Nodes[2]
	w.save()
	w.eventually("n3 has stored that the others have logs", func() error { // or it would count their votes
		b, err := os.ReadFile(filepath.Join(n3.Dir, "data/raft/voters.json"))
		if err == nil && (!bytes.Contains(b, []byte(`"n1"`)) || !bytes.Contains(b, []byte(`"n2"`))) {
			err = fmt.Errorf("it has %s", b)
		}
		return err
	})
	w.powerOff(n3)
	w.must(n1, "fence_manual n3 --yes-i-reset-it n3")
	w.remove(n1, "n3")
	w.eventually("n1 has stored the removal", func() error {
		id, _, err := identity.Load(filepath.Join(n1.Dir, "data"))
		if err == nil && len(id.Peers) != 1 {
			err = fmt.Errorf("its peers are %v", id.Peers)
		}
		return err
	})
	w.powerOff(w.Nodes...)
	w.lose(n1, "raft")
	w.lose(w.Nodes[1], "raft")
	w.powerOn(w.Nodes...)
	if out, err := w.run(n1, "%s", w.restoreCommand()); err == nil || !strings.Contains(out, "next: power off n3") {
		t.Errorf("the restore does not say that n3 must be off: %v\n%s", err, out)
	}
	if _, err := api.Get[api.ForcePlan](t.Context(), n3.API(), api.PathForce); err != nil {
		t.Errorf("nodes without a log count as a majority: %v", err)
	}
}
