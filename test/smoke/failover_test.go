package smoke

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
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

	victim := c.Node(waitInSync(c, c.Nodes[0], 3).Primary)
	survivor := c.Nodes[victim.Index%len(c.Nodes)]
	client.Load(4, 2, 2*time.Millisecond)
	waitForIO(t, c, client)

	victim.PowerCut()
	// Two in-sync replicas do not prove a failover, because a slow replica may have been dropped earlier.
	c.Wait("another node is the primary", patience, func() (bool, string) {
		v := waitInSync(c, survivor, 2)
		return v.Primary != victim.Name, cluster.JSON(v)
	})
	waitForIO(t, c, client)

	victim.Start()
	waitInSync(c, survivor, 3)
	waitForIO(t, c, client)
	client.Halt()
	if wrong := client.Verify(); len(wrong) > 0 {
		t.Errorf("the client read wrong data:\n%s", strings.Join(wrong, "\n"))
	}

	v := waitInSync(c, survivor, 3)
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
	waitInSync(c, leader, 3)

	opts := multipath.Options{
		NoPathTimeout: patience,
		Session:       initiator.Config{InitiatorName: "iqn.2026-11.io.blockhouse:smoke"},
	}
	for _, n := range c.Nodes {
		opts.Paths = append(opts.Paths, multipath.Target{Portal: n.IP + ":3260", IQN: iqn, LUN: scsi.LUN(lun.LUN)})
	}
	var dev *multipath.Device
	c.Wait("the LUN opens", patience, func() (bool, string) {
		dev, err = multipath.Open(ctx, opts)
		return err == nil, fmt.Sprint(err)
	})
	t.Cleanup(func() { _ = dev.Close() })
	return dev
}

// waitInSync waits until the node reports a primary and the given number of in-sync replicas.
func waitInSync(c *cluster.Cluster, n *cluster.Node, replicas int) api.Volume {
	var v api.Volume
	c.Wait(fmt.Sprintf("%d replicas are in sync", replicas), patience, func() (bool, string) {
		s, err := n.Status()
		if err != nil || s.Stale || len(s.Volumes) != 1 {
			return false, fmt.Sprint(err, cluster.JSON(s))
		}
		v = s.Volumes[0]
		return v.Primary != "" && len(v.ISR) == replicas, cluster.JSON(v)
	})
	return v
}

// waitForIO waits until the client has completed 500 more reads and writes without a fault.
func waitForIO(t *testing.T, c *cluster.Cluster, client *ledger.Ledger) {
	t.Helper()
	client.Mark()
	c.Wait("the client completes I/O", patience, func() (bool, string) {
		if wrong := client.Verdict(); len(wrong) > 0 {
			t.Fatalf("the client saw a fault:\n%s", strings.Join(wrong, "\n"))
		}
		_, done := client.Since()
		return done >= 500, fmt.Sprintf("%d operations", done)
	})
}
