package e2e

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// waitNodesServing waits until via reports that want nodes are online and their storage workers are serving.
func waitNodesServing(c *cluster.Cluster, via *cluster.Node, want int) {
	c.Wait(fmt.Sprintf("%d nodes that serve", want), 2*time.Minute, func() (bool, string) {
		s, err := via.Status()
		if err != nil {
			return false, err.Error()
		}
		up, saw := 0, ""
		for _, n := range s.Nodes {
			if n.State == api.NodeOnline && n.Workers["storage"].State == "serving" {
				up++
			}
			saw += fmt.Sprintf("%s %s %s; ", n.Name, n.State, n.Workers["storage"].State)
		}
		for _, p := range s.Problems {
			saw += p.What + ": " + p.Cause + "; "
		}
		return up == want && !s.Stale, saw
	})
}

// TestMachinesBoot reboots different sets of machines in different orders. The cluster must recover
// fully without operator action.
func TestMachinesBoot(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		name  string
		nodes int
		tier  testproc.Level
		event func(c *cluster.Cluster)
	}{
		{"the only one", 1, testproc.Soak, func(c *cluster.Cluster) {
			c.Nodes[0].Shutdown()
			c.Nodes[0].Start()
		}},
		{"the only one loses power", 1, testproc.Integration, func(c *cluster.Cluster) {
			c.Nodes[0].PowerCut()
			c.Nodes[0].Start()
		}},
		{"the leader", 3, testproc.Soak, func(c *cluster.Cluster) {
			l := c.Leader()
			l.PowerCut()
			l.Start()
		}},
		{"one again and again", 3, testproc.Soak, func(c *cluster.Cluster) {
			for range 3 {
				c.Nodes[2].Shutdown()
				c.Nodes[2].Start()
				waitNodesServing(c, c.Nodes[0], 3)
			}
		}},
		{"all lose power, one is late", 3, testproc.Integration, func(c *cluster.Cluster) {
			for _, n := range c.Nodes {
				n.PowerCut()
			}
			c.Nodes[2].Start()
			c.Nodes[0].Start()
			waitNodesServing(c, c.Nodes[0], 2)
			c.Nodes[1].Start()
		}},
	} {
		t.Run(x.name, func(t *testing.T) {
			testproc.Tier(t, x.tier)
			t.Parallel()
			c := cluster.New(t, x.nodes, cluster.Profile("fast")).Up()
			x.event(c)
			waitNodesServing(c, c.Nodes[0], x.nodes)
		})
	}
}

// TestClonedNodeIsRejected powers on a clone of a running machine. The original must stay a member, the
// clone must be rejected with an explanation, and status must name both. Once the original is
// confirmed to be off, the clone takes its place.
func TestClonedNodeIsRejected(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have a clone in TestRules of test/recovery
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n1, n3 := c.Nodes[0], c.Nodes[2]
	before, err := n1.Status()
	if err != nil {
		t.Fatal(err)
	}
	x := n3.Clone()
	x.Start()
	reports := func(n *cluster.Node, code api.ProblemCode, addresses ...string) {
		t.Helper()
		c.Wait(n.IP+" reports "+string(code), time.Minute, func() (bool, string) {
			s, err := n.Status()
			for _, p := range s.Problems {
				ok := p.Code == code && p.Name == "n3"
				for _, w := range addresses {
					ok = ok && strings.Contains(p.Cause, w)
				}
				if ok {
					return true, ""
				}
			}
			return false, fmt.Sprint(err, cluster.JSON(s.Problems))
		})
	}
	reports(x, api.ProblemNodeRefused, n3.IP)
	reports(n1, api.ProblemNodeCloned, n3.IP, x.IP)
	after, err := n1.Status()
	if err != nil {
		t.Fatal(err)
	}
	for i, n := range after.Nodes {
		if n.Incarnation != before.Nodes[i].Incarnation || n.State != api.NodeOnline {
			t.Errorf("%s was a member in incarnation %d and is %s in %d", n.Name, before.Nodes[i].Incarnation, n.State,
				n.Incarnation)
		}
	}

	// That the original does not respond proves nothing, so the clone must wait for manual
	// confirmation.
	n3.PowerCut()
	c.Wait("the way out", 40*time.Second, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Command == "clusteradm fence_manual n3"
		}), cluster.JSON(s.Problems)
	})
	if out, err := n1.Type(t.Context(), "clusteradm fence_manual n3"); err != nil {
		t.Fatal(out)
	}
	waitNodesServing(c, n1, 3)
	c.Wait("n3 has the address of the clone", time.Minute, func() (bool, string) {
		s, err := n1.Status()
		return err == nil && s.Nodes[2].API == x.IP+":7420", cluster.JSON(s.Nodes)
	})
}

// TestPermanentlyLostNodes cuts the power of all machines with unflushed writes. One machine
// never returns, either the primary or another one. Running the commands that status suggests, in
// order, must bring the volume back without discarding either of the remaining replicas.
func TestPermanentlyLostNodes(t *testing.T) {
	t.Parallel()
	for _, away := range []int{0, 2} {
		t.Run(fmt.Sprintf("n%d", away+1), func(t *testing.T) {
			if away != 0 { // the loss of the primary is the harder case
				testproc.Tier(t, testproc.Soak)
			}
			t.Parallel()
			permanentLoss(t, away)
		})
	}
}

func permanentLoss(t *testing.T, away int) {
	c := cluster.New(t, 3).Up()
	ctx := t.Context()
	iqn := c.Leader().OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 16 << 20, Replicas: 3, Node: "n1", LUN: 1})
	c.Wait("three replicas in sync", 60*time.Second, func() (bool, string) {
		s, err := c.Nodes[1].Status()
		return err == nil && len(s.Volumes) == 1 && len(s.Volumes[0].ISR) == 3 && s.Volumes[0].Health == api.HealthOK,
			cluster.JSON(s.Volumes)
	})
	p := newPath(t, c, c.Nodes[0], "iqn.2026-11.test:a", iqn)
	c.Wait("n1 serves", 30*time.Second, func() (bool, string) { return p.ready() == 0, "" })
	if err := p.exec(scsi.Write(0, 8, false), bytes.Repeat([]byte{7}, 8*512), nil).Err(); err != nil {
		t.Fatal(err)
	}
	v, err := api.Get[api.Volume](ctx, c.Nodes[1].API(), api.PathVolumes+"/v1")
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range c.Nodes {
		n.PowerCut()
	}
	for i, n := range c.Nodes {
		if i != away {
			n.Start()
		}
	}
	asks := c.Nodes[1]

	last := "the power cut"
	for range 8 {
		command := ""
		c.Wait("a way out of "+last, 60*time.Second, func() (bool, string) {
			s, err := asks.Status()
			if err != nil || s.Stale || len(s.Volumes) != 1 {
				return false, fmt.Sprint(err)
			}
			if s.Volumes[0].Health == api.HealthDegraded {
				command = ""
				return len(s.Volumes[0].ISR) == 2 && s.Volumes[0].Lineage == v.Lineage, cluster.JSON(s.Volumes)
			}
			for _, pr := range s.Problems {
				if pr.Kind == "volume" && pr.Name == "v1" && !strings.HasPrefix(last, pr.Command) &&
					!strings.HasPrefix(pr.Command, "clusteradm volume status") {
					command = pr.Command
				}
			}
			return command != "", cluster.JSON(s.Problems)
		})
		if command == "" {
			return
		}
		// A plain replica remove must not give up the replica that the others are waiting for.
		gone := c.Nodes[away].Name
		if last == "the power cut" {
			if out, err := asks.Command(ctx, "clusteradm volume replica remove v1 "+gone+" --yes"); err == nil {
				t.Fatalf("a plain replica remove dropped the replica on %s: %s", gone, out)
			}
		}
		out, err := asks.Type(ctx, command)
		if strings.Contains(out, "the volume's epoch is") { // the volume has changed meanwhile, so check status again
			last = "a change"
			continue
		}
		if err != nil {
			t.Fatalf("status suggests %q, which printed: %s", command, out)
		}
		// A refusal may have led to another command, and status may lead back to the first one.
		last = out[strings.LastIndex(out, "# ")+2:]
	}
	t.Error("eight steps were not enough")
}
