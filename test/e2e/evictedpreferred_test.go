package e2e

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// mustRun repeats a command until it succeeds, because the cluster may be electing a leader.
func mustRun(t *testing.T, c *cluster.Cluster, n *cluster.Node, command string) {
	t.Helper()
	c.Wait(command, time.Minute, func() (bool, string) {
		out, err := n.Command(t.Context(), command)
		return err == nil, out
	})
}

// TestNoHandoverToEvictedNode keeps out the node to which a volume is pinned. The replica on that
// node rejoins the in-sync set after the failover, but it cannot become the primary. The new primary
// must keep serving until the node is a member again.
func TestNoHandoverToEvictedNode(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3, cluster.Config("[lease]\nt_orphan = \"1s\"")).Up()
	n3 := c.Nodes[2]
	iqn := c.Leader().OpenTarget(t.Context(), "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 4 << 20, Replicas: 2, Node: "n1,n2", LUN: 1})
	waitFor := func(primary string) api.Volume {
		return waitVolume(t.Context(), t, c, n3.API(), "v1", primary+" is the primary of two in-sync replicas",
			func(v *api.Volume) bool {
				return v.Primary == primary && len(v.ISR) == 2 && v.Health != api.HealthFaulted
			})
	}
	waitFor("n1")
	mustRun(t, c, n3, "clusteradm volume handover v1 --to n1 --stay")
	mustRun(t, c, n3, "clusteradm fence run n1 --confirm n1 --keep-out")

	// The failover and the return of n1 to the in-sync set each use one epoch.
	failover := waitVolume(t.Context(), t, c, n3.API(), "v1", "n2 is the primary",
		func(v *api.Volume) bool { return v.Primary == "n2" })
	want := failover.Epoch + uint64(2-len(failover.ISR))
	waitFor("n2")
	p := primaryPath(t, c, "v1", iqn)
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if err := p.exec(scsi.Write(0, 1, false), make([]byte, 512), nil).Err(); err != nil {
			t.Fatalf("write while n1 is kept out: %v", err)
		}
	}
	if v := waitFor("n2"); v.Epoch != want {
		t.Errorf("the epoch is %d instead of %d, so n2 has stopped serving in between", v.Epoch, want)
	}

	p.s.Cut() // the host has no path to n1
	mustRun(t, c, n3, "clusteradm fence unfence n1")
	waitFor("n1")
}
