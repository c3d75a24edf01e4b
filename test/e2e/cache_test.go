package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestCacheModeFollowsTheVolume covers a host that has read WCE=0 from a node with storage.cache =
// "sync" and therefore sends no flushes. The volume must stay write-through on a node with another
// setting, and for as long as that host is logged in.
func TestCacheModeFollowsTheVolume(t *testing.T) {
	t.Parallel()
	c, ctx := cluster.New(t, 3), t.Context()
	n1, n2 := c.Nodes[0], c.Nodes[1]
	n1.WriteConfig("[storage]\ncache = \"sync\"\n")
	c.Up()
	iqn := n1.OpenTarget(ctx, "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 8 << 20, Replicas: 2, Node: "n1,n2", LUN: 1})
	waitVolume(ctx, t, c, n1.API(), "v1", "it is write-through", func(v *api.Volume) bool {
		return v.WriteThrough && v.Next == "n2"
	})
	succeeds := func(command string) {
		t.Helper()
		c.Wait(command, time.Minute, func() (bool, string) {
			out, err := n2.Command(ctx, command)
			return err == nil, out
		})
	}
	succeeds("clusteradm volume handover v1 --to n2 --stay")

	p := primaryPath(t, c, "v1", iqn)
	if p.node != n2 || p.caching(scsi.ModeCurrent).Body[0]&wce != 0 {
		t.Errorf("%s serves the volume with a write cache", p.node.Name)
	}
	const writeBack = "clusteradm volume cache v1 --mode write-back"
	if out, err := n2.Command(ctx, writeBack); err == nil || !strings.Contains(out, "would send no flushes") {
		t.Errorf("the write cache is turned on below a host: %s", out)
	}

	if err := p.s.Close(); err != nil {
		t.Fatal(err)
	}
	succeeds(writeBack)
	if primaryPath(t, c, "v1", iqn).caching(scsi.ModeCurrent).Body[0]&wce == 0 {
		t.Error("the volume is still write-through")
	}
}
