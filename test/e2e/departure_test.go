package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// These tests let a running voter depart from a cluster that needs its vote (SAFETY §6.25).

// newPair starts two voters with an arbiter, and returns the cluster's incarnation too.
func newPair(t *testing.T) (d *twoNodeCluster, leader, follower *cluster.Node, life uint64) {
	t.Helper()
	d = newTwoNodeCluster(t)
	d.setArbiter()
	life = d.paired()
	leader = d.Leader()
	return d, leader, d.other(leader), life
}

// soleVoter waits until n is the only voter of the given cluster incarnation.
func (d *twoNodeCluster) soleVoter(n *cluster.Node, life uint64) {
	d.t.Helper()
	d.Wait(n.Name+" is the only voter, without a tiebreak", time.Minute, func() (bool, string) {
		q, err := n.Quorum()
		return err == nil && q.Quorate && len(q.Voters) == 1 && q.Leader == n.Name && q.Incarnation == life, cluster.JSON(q)
	})
}

// needsVote checks that a clusteradm command is refused because of the vote of a node.
func needsVote(t *testing.T, on, voter *cluster.Node, command string) {
	t.Helper()
	out, err := on.Command(t.Context(), "clusteradm "+command)
	if err == nil || !strings.Contains(out, "needs the vote of "+voter.Name) {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
}

// TestRunningVoterIsRemoved removes a voter of a pair that still runs. The other voter must not need a
// tiebreak.
func TestRunningVoterIsRemoved(t *testing.T) {
	t.Parallel()
	for _, verb := range []string{"remove", "replace"} {
		t.Run(verb, func(t *testing.T) {
			if verb == "remove" {
				testproc.Tier(t, testproc.Soak)
			}
			d, leader, victim, life := newPair(t)
			d.evict(victim)
			fenced(t, d.Cluster, leader, victim.Name, time.Minute)
			mustRun(t, d.Cluster, leader, "clusteradm node "+verb+" --yes "+victim.Name)
			d.soleVoter(leader, life)
		})
	}
}

// TestNeededVoterStays tries every way to take a voter out of a pair that has lost its arbiter, and
// then follows the advice of the refusal.
func TestNeededVoterStays(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestLastMajorityStays
	t.Parallel()
	testproc.Need(t, "fence_dummy")
	d, leader, victim, life := newPair(t)
	d.third.Down()
	needsVote(t, victim, victim, "leave --yes")

	d.fence(victim) // without a fence device, the node keeps voting
	fenced(t, d.Cluster, leader, victim.Name, time.Minute)
	needsVote(t, leader, victim, "node remove --yes "+victim.Name)
	needsVote(t, leader, victim, "node replace --yes "+victim.Name)

	mustRun(t, d.Cluster, leader, "clusteradm fence unfence "+victim.Name)
	d.Wait("the node has rejoined", time.Minute, func() (bool, string) {
		q, err := leader.Quorum()
		return err == nil && len(q.Online) == 2, cluster.JSON(q)
	})
	d.powerSwitch(victim)
	needsVote(t, leader, victim, "fence run "+victim.Name+" --confirm "+victim.Name)

	mustRun(t, d.Cluster, leader, "clusteradm quorum two-node --off --yes")
	mustRun(t, d.Cluster, victim, "clusteradm leave --yes")
	d.soleVoter(leader, life)
}

// TestFencedVoterIsNeverLeftAlone stops the only member of a pair. It must keep its vote, and start
// again after the fenced node has lost its power.
func TestFencedVoterIsNeverLeftAlone(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestRunningVoterIsRemoved
	t.Parallel()
	d, leader, victim, life := newPair(t)
	d.evict(victim)
	fenced(t, d.Cluster, leader, victim.Name, time.Minute)
	leader.Stop()
	victim.PowerCut()
	leader.Start()
	d.soleVoter(leader, life)
}

// TestLastMajorityStays takes a second voter out of three, of which one is dead. That works only after
// the dead voter is gone, as the refusal advises.
func TestLastMajorityStays(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Profile("fast")).Up()
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	n3.PowerCut()
	mustRun(t, c, n1, "clusteradm fence_manual n3 --yes-i-reset-it n3")
	needsVote(t, n2, n2, "leave --yes")

	mustRun(t, c, n1, "clusteradm fence run n2 --confirm n2 --keep-out")
	fenced(t, c, n1, n2.Name, time.Minute)
	needsVote(t, n1, n2, "node remove --yes n2")

	mustRun(t, c, n1, "clusteradm node replace --yes n3")
	mustRun(t, c, n1, "clusteradm node remove --yes n2")
	c.Wait("n1 is the only voter", time.Minute, func() (bool, string) {
		q, err := n1.Quorum()
		return err == nil && q.Quorate && len(q.Voters) == 1, cluster.JSON(q)
	})
}
