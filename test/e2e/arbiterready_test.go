package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// fence has the other node fence a running node, and keep it from rejoining.
func (d *twoNodeCluster) fence(victim *cluster.Node) {
	d.t.Helper()
	run := api.FenceRun{Node: victim.Name, Confirm: victim.Name, KeepOut: true}
	if _, err := api.Post[api.Done](d.t.Context(), d.other(victim).API(), api.PathFenceRun, run); err != nil {
		d.t.Fatal(err)
	}
}

// evict leaves a running node evicted but still a voter, as an automatic eviction does. It fences the node
// while the arbiter is unreachable, which keeps the leader from taking the vote first.
func (d *twoNodeCluster) evict(victim *cluster.Node) {
	d.t.Helper()
	d.third.Down()
	d.fence(victim)
	d.third.Up()
	d.Wait("the arbiter is ready, and the evicted node still votes", time.Minute, func() (bool, string) {
		q, err := d.other(victim).Quorum()
		return err == nil && len(q.Voters) == 2 && q.Arbiter != nil && q.Arbiter.State == api.ArbiterReady, cluster.JSON(q)
	})
}

// powerSwitch gives a node a fence device that switches it off, and returns the file with the power state.
func (d *twoNodeCluster) powerSwitch(n *cluster.Node) string {
	d.t.Helper()
	power := filepath.Join(d.t.TempDir(), "power")
	if err := os.WriteFile(power, []byte("on"), 0o600); err != nil {
		d.t.Fatal(err)
	}
	admin := cluster.NewCaller(d.t, d.other(n).API())
	admin.OK("POST", api.PathFenceDevices, api.FenceDeviceSet{Name: "pdu", Agent: "fence_dummy", TimeoutNS: time.Minute,
		Params: map[string]string{"status_file": power, "power_wait": "2"}}, nil)
	admin.OK("POST", api.PathFenceMethods, api.FenceMethods{Node: n.Name, Off: true,
		Methods: []api.FenceMethod{{Name: "power", Uses: []api.FenceUse{{Device: "pdu"}}}}}, nil)
	return power
}

// TestFencedVoterLosesTheTiebreak partitions a pair in which one voter is fenced but still runs. The
// other voter must win, even though it reaches the arbiter later.
func TestFencedVoterLosesTheTiebreak(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestTwoNodeTiebreak
	t.Parallel()
	d, leader, victim, life := newPair(t)
	d.evict(victim)
	fenced(t, d.Cluster, leader, victim.Name, time.Minute)
	time.Sleep(500 * time.Millisecond) // the leader must not close the arbiter's record

	late := d.net.Drop(d.ports[leader.Index-1], d.third)
	d.cut()
	time.Sleep(4 * time.Second) // longer than a tiebreak takes
	late.Heal()
	d.survivor("a fenced voter is cut off", life, leader)
	if strings.Contains(victim.Logs(), "starting a tiebreak") {
		t.Errorf("%s has started a tiebreak although it is fenced", victim.Name)
	}
}

// TestPairKeepsItsQuorumDuringAPowerFence has a fence device power off a running voter. The other
// voter must complete the fence without a tiebreak.
func TestPairKeepsItsQuorumDuringAPowerFence(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "fence_dummy")
	for name, start := range map[string]func(*twoNodeCluster, *cluster.Node) (power string){
		"requested": func(d *twoNodeCluster, victim *cluster.Node) string {
			power := d.powerSwitch(victim)
			d.fence(victim)
			return power
		},
		"evicted": func(d *twoNodeCluster, victim *cluster.Node) string {
			d.evict(victim)
			return d.powerSwitch(victim)
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "requested" {
				testproc.Tier(t, testproc.Soak)
			}
			d, victim, survivor, _ := newPair(t)
			jam := serviceOn(t, d.Cluster, victim.Name) // target-level fencing is not enough for a service
			jam()
			life := d.paired()

			power := start(d, victim)
			d.Wait("the device cuts the power", time.Minute, func() (bool, string) {
				b, err := os.ReadFile(power)
				return string(b) == "off", fmt.Sprint(string(b), err)
			})
			victim.Kill()
			if e := fenced(t, d.Cluster, survivor, victim.Name, time.Minute); e.Method != "agent" {
				t.Errorf("the fence device did not complete the fence: %s", cluster.JSON(e))
			}
			if q, err := survivor.Quorum(); err != nil || !q.Quorate || len(q.Voters) != 1 || q.Incarnation != life {
				t.Errorf("%s is not the only voter of incarnation %d: %v %s", survivor.Name, life, err, cluster.JSON(q))
			}
		})
	}
}

// TestArbiterIsReadyForBothVoters checks the two promises that a pair survives the loss of a node:
// the one in status, and the response to a change of the arbiter. They also hold for a slow arbiter.
func TestArbiterIsReadyForBothVoters(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestTwoNodeTiebreak
	t.Parallel()
	d, _, follower, _ := newPair(t)
	cut := d.net.Drop(d.ports[follower.Index-1], d.third)
	d.Wait("status reports that the follower has lost the arbiter", time.Minute, func() (bool, string) {
		s, err := follower.Status()
		return err == nil && s.Quorum.Survives == 0 && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Code == api.ProblemClusterArbiterUnavailable
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})
	cut.Heal()
	life := d.paired()

	leader := d.Leader()
	if said := d.setArbiter(); !strings.Contains(said, "now breaks ties") {
		t.Fatalf("the arbiter was set again: %s", said)
	}
	d.third.Delay(testnet.Traffic{}, 130*time.Millisecond) // a request takes three round trips
	leader.Kill()
	d.survivor("the leader is lost after a change of the arbiter", life, d.other(leader))
}
