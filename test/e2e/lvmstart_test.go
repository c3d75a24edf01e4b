package e2e

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestSharedVolumeGroupsRestart checks that a shared group that lvm2 has started on a host is restarted
// automatically after a stop of clusterd and after a power loss, so that vgchange --lockstart is
// needed only once.
func TestSharedVolumeGroupsRestart(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestLVM2UsesClusterLocks
	t.Parallel()
	s, dev := newSharedLUN(t)
	for i := range 2 {
		s.must(i, "lvm", "enable")
	}
	n, one, two := s.c.Nodes[0], s.hosts[0], s.hosts[1]
	two.Run("vgcreate", "--shared", "-s", "1M", "vg0", dev)
	two.Run(testlvm.Create("vg0", "data", "1M")...)
	one.Run("vgchange", "--lockstart", "vg0")

	for _, end := range []func(){n.Stop, n.PowerCut} {
		end()
		n.Start()
		s.c.Wait("lvm2 can activate a volume again", 60*time.Second, func() (bool, string) {
			out, err := one.Try(testlvm.Change("vg0/data", "-aey")...)
			return err == nil, out
		})
		two.Wants(false, "LV locked by other host: vg0/data", testlvm.Change("vg0/data", "-aey")...)
		one.Run(testlvm.Change("vg0/data", "-an")...)
	}
}
