package features

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestANodeRestartsInsideTheTest stops the leader in each way that the harness offers.
func TestANodeRestartsInsideTheTest(t *testing.T) {
	t.Parallel()
	for name, stop := range map[string]func(*cluster.Node){
		"Replace": (*cluster.Node).Replace, "Shutdown": (*cluster.Node).Shutdown, "PowerCut": (*cluster.Node).PowerCut,
	} {
		t.Run(name, func(t *testing.T) {
			if name != "PowerCut" {
				testproc.Tier(t, testproc.Soak)
			}
			t.Parallel()
			c := inprocess.New(t, 1).Up()
			n := c.Leader()
			cluster.NewCaller(t, n.API()).CreateVolume(api.VolumeCreate{Name: "before", Size: 1 << 20})
			stop(n)
			n.Start()
			await(t, c, api.PathStatus, "the node serves its volume again", func(s api.Status) bool {
				return !s.Stale && s.Nodes[0].State == api.NodeOnline && s.Nodes[0].BootID == n.BootID() &&
					len(s.Volumes) == 1 && s.Volumes[0].Health != api.HealthFaulted && len(s.Nodes[0].OldWorkers) == 0
			})
		})
	}
}
