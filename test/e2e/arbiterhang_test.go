package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestArbiterHangs freezes the arbiter of two voters and joins a third node. The arbiter must be
// notified before that node can vote, so the leader keeps retrying. When the third node dies, the
// leader must still evict it.
func TestArbiterHangs(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestTwoNodeTiebreak
	t.Parallel()
	d := newTwoNodeCluster(t)
	d.setArbiter()
	d.paired()
	if err := d.judge.Freeze(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = d.judge.Thaw() }()
	n3 := d.Add("n3")
	n3.Start()
	n3.Join(d.Nodes[0])

	// Wait until status reports the blocked task. That task must not keep the leader from detecting
	// failed nodes.
	d.Wait("status names what the leader waits for", 60*time.Second, func() (bool, string) {
		s, err := d.Nodes[0].Status()
		return err == nil && slices.ContainsFunc(s.Problems, func(p api.Problem) bool {
			return p.Code == api.ProblemNodeLeaderTaskStuck && strings.Contains(p.What, "update the voters")
		}), fmt.Sprint(err, cluster.JSON(s.Problems))
	})
	n3.Kill()
	died := time.Now()
	d.Wait("n3 is evicted", 30*time.Second, func() (bool, string) {
		h, err := api.Get[api.List[api.FenceEvent]](t.Context(), d.Nodes[0].API(), api.PathFenceHistory)
		return err == nil && slices.ContainsFunc(h.Items, func(e api.FenceEvent) bool {
			return e.Node == "n3" && e.Event == "evict"
		}), fmt.Sprint(err, cluster.JSON(h))
	})
	t.Logf("evicted %v after its death", time.Since(died).Round(100*time.Millisecond))
}
