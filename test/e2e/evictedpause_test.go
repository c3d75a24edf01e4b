package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestPauseAfterEviction keeps out the node of a primary, whose open sessions continue for
// lease.t_orphan. The history must not count that time as a pause.
func TestPauseAfterEviction(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestNoHandoverToEvictedNode
	t.Parallel()
	c := cluster.New(t, 3).Up()
	n2 := c.Nodes[1]
	iqn := c.Leader().OpenTarget(t.Context(), "disks")
	c.CreateLUN(api.LUNCreate{Target: iqn, Volume: "v1", Size: 4 << 20, Replicas: 2, Node: "n1,n2", LUN: 1})
	waitVolume(t.Context(), t, c, n2.API(), "v1", "n1 serves two replicas",
		func(v *api.Volume) bool { return v.Primary == "n1" && v.Health == api.HealthOK })
	p, lastWrite := primaryPath(t, c, "v1", iqn), time.Now()

	mustRun(t, c, n2, "clusteradm fence run n1 --confirm n1 --keep-out")
	c.Wait("n1 stops serving", time.Minute, func() (bool, string) {
		cdb := scsi.Write(0, 1, false)
		res, err := p.s.Exec(t.Context(), 1, cdb.Bytes(), scsi.DirOut, make([]byte, 512), nil)
		if err == nil && res.Err() == nil {
			lastWrite = time.Now()
		}
		return err != nil, "the session is still open"
	})

	var h api.History
	c.Wait("the history has the failover", time.Minute, func() (bool, string) {
		var err error
		h, err = api.Get[api.History](t.Context(), n2.API(), api.PathHistory)
		return err == nil && len(h.Failovers) > 0, fmt.Sprint(err)
	})
	const margin = 4 * time.Second // the node's last lease outlasts its eviction
	if f := h.Failovers[0]; f.Pause > f.Time.Sub(lastWrite)+margin {
		t.Errorf("the history shows a pause of %v, but a write succeeded %v before the failover",
			f.Pause, f.Time.Sub(lastWrite))
	}
}
