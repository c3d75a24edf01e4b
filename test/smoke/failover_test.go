package smoke

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/ledger"
)

const (
	volumeName = "data"
	volumeSize = 8 << 20
	// patience limits every wait. It only stops a hanging test and is not a performance check.
	patience = 90 * time.Second
)

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Clean()
	os.Exit(code)
}

// TestFailover kills the node that serves a replicated volume while an iSCSI client writes
// and verifies it. Another node must take over without an I/O error or a lost write, and the
// replica of the killed node must catch up when that node returns.
func TestFailover(t *testing.T) {
	c := cluster.NewInAnyTier(t, 3, cluster.Config("[fence]\nhold_out = \"0s\"")).Up()
	client := ledger.New(createVolume(t, c), volumeSize/ledger.Unit/8)
	t.Cleanup(client.Halt)

	victim := c.Node(c.Nodes[0].WaitInSync(volumeName, 3).Primary)
	survivor := c.Nodes[victim.Index%len(c.Nodes)]
	client.Load(4, 2, 2*time.Millisecond)
	c.WaitForIO(client, 500)

	victim.PowerCut()
	// Two in-sync replicas do not prove a failover, because a slow replica may have been dropped earlier.
	c.Wait("another node is the primary", patience, func() (bool, string) {
		v := survivor.WaitInSync(volumeName, 2)
		return v.Primary != victim.Name, cluster.JSON(v)
	})
	c.WaitForIO(client, 500)

	victim.Start()
	survivor.WaitInSync(volumeName, 3)
	c.WaitForIO(client, 500)
	client.Halt()
	if wrong := client.Verify(); len(wrong) > 0 {
		t.Errorf("the client read wrong data:\n%s", strings.Join(wrong, "\n"))
	}

	v := survivor.WaitInSync(volumeName, 3)
	files := map[string]string{}
	for _, n := range c.Nodes {
		files[n.Name] = filepath.Join(n.Dir, "data", "volumes", v.UUID+".img")
	}
	if wrong := client.Copies(files); len(wrong) > 0 {
		t.Errorf("the replicas differ from what was acknowledged:\n%s", strings.Join(wrong, "\n"))
	}
}

// createVolume creates a LUN with three replicas and opens it through the portals of all nodes.
func createVolume(t *testing.T, c *cluster.Cluster) *multipath.Device {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	leader := c.Leader()
	iqn := leader.OpenTarget(ctx, "disks")
	lun, err := api.Post[api.LUN](ctx, leader.API(), api.PathLUNs, api.LUNCreate{
		Target: iqn, Volume: volumeName, Size: volumeSize, BlockSize: ledger.Unit, Replicas: 3, LUN: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	leader.WaitInSync(volumeName, 3)
	return c.OpenLUN(iqn, lun.LUN)
}
