package e2e

import (
	"bytes"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestEvictedPrimaryIsReplaced evicts the node of a primary while its storage worker keeps running
// and can reach the other replicas. Another replica must take the volume over (SAFETY §2.15).
func TestEvictedPrimaryIsReplaced(t *testing.T) {
	t.Parallel()
	c := cluster.New(t, 3).Up()
	iqn := c.Leader().OpenTarget(t.Context(), "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 4 << 20, Replicas: 3, LUN: 1})

	// Each function evicts a node, and returns the function that lets the node rejoin.
	keepOut := func(n, other *cluster.Node) func() {
		run := func(command string) {
			c.Wait(command, time.Minute, func() (bool, string) {
				out, err := other.Command(t.Context(), command)
				return err == nil, out
			})
		}
		run("clusteradm fence run " + n.Name + " --confirm " + n.Name + " --keep-out")
		return func() { run("clusteradm fence unfence " + n.Name) }
	}
	freezeControl := func(n, _ *cluster.Node) func() {
		if err := n.Proc().Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		resume := func() { _ = n.Proc().Signal(syscall.SIGCONT) }
		t.Cleanup(resume)
		return resume
	}

	evictions := []func(n, other *cluster.Node) func(){keepOut, freezeControl}
	if !testproc.Selected(t, testproc.Soak) {
		evictions = evictions[1:] // TestNoHandoverToEvictedNode keeps a primary out too
	}
	for i, evict := range evictions {
		allOnline(c, c.Leader())
		waitVolume(t.Context(), t, c, c.Leader().API(), "v1", "all replicas are in sync",
			func(v *api.Volume) bool { return len(v.ISR) == 3 })
		old := primaryPath(t, c, "v1", iqn)
		data := bytes.Repeat([]byte{byte(i + 1)}, 512)
		if err := old.exec(scsi.Write(0, 1, false), data, nil).Err(); err != nil {
			t.Fatal(err)
		}

		other := c.Nodes[old.node.Index%len(c.Nodes)]
		rejoin := evict(old.node, other)
		waitVolume(t.Context(), t, c, other.API(), "v1", "another replica is the primary",
			func(v *api.Volume) bool { return v.Primary != old.node.Name && v.Health != api.HealthFaulted })
		rejoin()

		got := make([]byte, len(data))
		if err := primaryPath(t, c, "v1", iqn).exec(scsi.Read(0, 1), nil, got).Err(); err != nil ||
			!bytes.Equal(got, data) {
			t.Fatalf("after eviction %d, the read returned %x: %v", i+1, got[:8], err)
		}
	}
}
