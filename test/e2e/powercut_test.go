package e2e

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestFirstNodeUpAfterPowerCut checks the first node that is up after a power cut, which has no cluster
// state yet. It must still name its cluster, and must neither report a volume as missing nor dissolve
// the cluster as if it were the last member.
func TestFirstNodeUpAfterPowerCut(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	lun(t, c, "n3", 1<<20)
	var before api.Status
	c.Wait("n3 knows that it is a voter", time.Minute, func() (bool, string) {
		var err error
		before, err = api.HostStatus(t.Context(), c.Node("n3").API())
		return err == nil && len(before.Quorum.Online) == 3, cluster.JSON(before.Quorum)
	})
	pauseAll(c.Nodes...)
	for _, n := range c.Nodes {
		n.PowerCut()
	}
	n3 := c.Node("n3")
	n3.Start()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	s, err := api.Get[api.Status](ctx, n3.API(), api.PathStatus)
	if err != nil || s.Cluster != before.Cluster || s.UUID != before.UUID || s.Health != api.HealthNoQuorum ||
		!slices.Equal(s.Quorum.Online, []string{"n3"}) {
		t.Errorf("the status must name the cluster %s and count the vote of n3: %s, %v", before.Cluster, cluster.JSON(s), err)
	}
	if v, err := api.Get[api.Volume](ctx, n3.API(), api.PathVolumes+"/v1"); err != nil &&
		api.AsError(err).Code != api.CodeNoQuorum {
		t.Errorf("volume v1 is %s, %v", cluster.JSON(v), err)
	}
	if _, err := api.Post[api.Done](ctx, n3.API(), api.PathLeave, api.Leave{Force: true}); err == nil ||
		api.AsError(err).Code != api.CodeNoQuorum {
		t.Errorf("leave --force without a quorum: %v", err)
	}

	c.Node("n1").Start()
	c.Wait("n3 is a member with its volume", 60*time.Second, func() (bool, string) {
		v, err := api.Get[api.Volume](t.Context(), n3.API(), api.PathVolumes+"/v1")
		return err == nil && v.Primary == "n3" && v.Health == api.HealthDegraded, cluster.JSON(v)
	})
}

// TestStatusDoesNotAdviseFromAnOldSnapshot cuts the power of a cluster that was once shut down
// cleanly. The first node that returns has only the Raft snapshot of that shutdown, and must not
// report the problems of that time.
func TestStatusDoesNotAdviseFromAnOldSnapshot(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestFirstNodeUpAfterPowerCut
	t.Parallel()
	c := cluster.New(t, 3).Up()
	lun(t, c, "n1", 1<<20)
	n1, n3 := c.Node("n1"), c.Node("n3")
	awaitN1 := func(want api.NodeState) {
		c.Wait("n3 reports n1 as "+string(want), time.Minute, func() (bool, string) {
			n, err := api.Get[api.Node](t.Context(), n3.API(), api.PathNodes+"/n1")
			return err == nil && n.State == want, cluster.JSON(n)
		})
	}
	n1.Stop()
	awaitN1(api.NodeFenced)
	n3.Stop()
	n3.Start()
	n1.Start()
	awaitN1(api.NodeOnline)
	pauseAll(c.Nodes...)
	for _, n := range c.Nodes {
		n.PowerCut()
	}
	n3.Start()

	s, err := api.Get[api.Status](t.Context(), n3.API(), api.PathStatus)
	if err != nil || s.Index == 0 || s.Health != api.HealthNoQuorum {
		t.Fatalf("n3 must answer from its snapshot: %s, %v", cluster.JSON(s), err)
	}
	for _, p := range s.Problems {
		if p.Name == "n1" || p.Kind == "volume" {
			t.Errorf("n3 reports a problem that was solved before the power cut: %s", cluster.JSON(p))
		}
	}
}
