package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestOneOfTwoVotersIsReplaced reinstalls a node of a pair with an arbiter.
func TestOneOfTwoVotersIsReplaced(t *testing.T) {
	t.Parallel()
	cluster.Bin(t)
	d := newTwoNodeCluster(t)
	n1, n2 := d.Nodes[0], d.Nodes[1]
	d.setArbiter()
	d.paired()
	cluster.NewCaller(t, n1.API()).CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20, Replicas: 2, Node: "n1,n2"})
	n1.WaitInSync("v", 2)

	n2.PowerCut()
	d.retry(n1, "fence_manual n2 --yes-i-reset-it n2")
	d.retry(n1, "node replace n2 --yes")
	if err := os.RemoveAll(filepath.Join(n2.Dir, "data")); err != nil {
		t.Fatal(err)
	}
	n2.Start()
	n2.Join(n1)
	n1.WaitInSync("v", 2)
	life := d.paired()

	rec := d.arbiterRecord()
	for node, want := range map[string]race.Verdict{race.Voter("n1", 1): race.Free, race.Voter("n2", 3): race.Free,
		race.Voter("n2", 2): race.Blocked, "n3": race.Blocked} {
		if got := rec.Judge(rec.Cluster, node, life); got != want {
			t.Errorf("the verdict of %#v for %s is %d, want %d", rec, node, got, want)
		}
	}
	n1.PowerCut()
	d.survivor("the replacement is alone", life, n2)
}

// TestRunningVoterIsRemoved removes a voter of a pair that still runs. The other voter must not need a
// tiebreak.
func TestRunningVoterIsRemoved(t *testing.T) {
	t.Parallel()
	for _, verb := range []string{"remove", "replace"} {
		t.Run(verb, func(t *testing.T) {
			d := newTwoNodeCluster(t)
			d.setArbiter()
			life := d.paired()
			leader := d.Leader()
			victim := d.other(leader)
			d.fence(victim)
			fenced(t, d.Cluster, leader, victim.Name, time.Minute)
			d.retry(leader, "node "+verb+" --yes "+victim.Name)
			d.soleVoter(leader, life)
		})
	}
}

// TestNeededVoterIsNotRemoved tries to remove a fenced voter of a pair that has lost its arbiter, and
// then follows the advice of the refusal.
func TestNeededVoterIsNotRemoved(t *testing.T) {
	t.Parallel()
	d := newTwoNodeCluster(t)
	d.setArbiter()
	life := d.paired()
	leader := d.Leader()
	victim := d.other(leader)
	d.fence(victim)
	fenced(t, d.Cluster, leader, victim.Name, time.Minute)
	d.third.Down()
	for _, verb := range []string{"remove", "replace"} {
		out, err := leader.Command(t.Context(), "clusteradm node "+verb+" --yes "+victim.Name)
		if err == nil || !strings.Contains(out, "needs the vote of "+victim.Name) {
			t.Fatalf("node %s: %v: %s", verb, err, out)
		}
	}
	d.retry(leader, "quorum two-node --off --yes")
	d.retry(leader, "fence unfence "+victim.Name)
	d.retry(victim, "leave --yes")
	d.soleVoter(leader, life)
}

// retry runs a clusteradm command on a node until it succeeds.
func (d *twoNodeCluster) retry(on *cluster.Node, command string) {
	d.t.Helper()
	d.Wait(command, time.Minute, func() (bool, string) {
		out, err := on.Command(d.t.Context(), "clusteradm "+command)
		return err == nil, out
	})
}

// soleVoter waits until n is the only voter of the given cluster incarnation.
func (d *twoNodeCluster) soleVoter(n *cluster.Node, life uint64) {
	d.t.Helper()
	d.Wait("one voter remains, without a tiebreak", time.Minute, func() (bool, string) {
		q, err := n.Quorum()
		return err == nil && q.Quorate && len(q.Voters) == 1 && q.Incarnation == life, cluster.JSON(q)
	})
}

// arbiterRecord reads the cluster's record from the arbiter's disk.
func (d *twoNodeCluster) arbiterRecord() (rec race.Record) {
	d.t.Helper()
	files, err := filepath.Glob(filepath.Join(d.Dir, "third", "arbiter", "records", "*.json"))
	if len(files) != 1 {
		d.t.Fatalf("the arbiter has the records %q: %v", files, err)
	}
	b, err := os.ReadFile(files[0])
	if err == nil {
		err = json.Unmarshal(b, &rec)
	}
	if err != nil {
		d.t.Fatal(err)
	}
	return rec
}
