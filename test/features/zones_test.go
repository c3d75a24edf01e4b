package features

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestVotesFollowZones labels four nodes with two zones, and then with three.
func TestVotesFollowZones(t *testing.T) {
	t.Parallel()
	c, ctx := inprocess.New(t, 4), t.Context()
	c.Start()
	c.Found() // Up would wait for four voters
	n1 := c.Node("n1")
	label := func(node, zone string) {
		t.Helper()
		if out, err := n1.Command(ctx, "clusteradm node label "+node+" zone="+zone); err != nil {
			t.Fatal(out, err)
		}
	}
	await := func(zones int, warns bool) {
		t.Helper()
		c.Wait("the votes are spread", time.Minute, func() (bool, string) {
			s, err := n1.Status()
			seen := map[string]bool{}
			for _, n := range s.Nodes {
				if slices.Contains(s.Quorum.Voters, n.Name) {
					seen[n.Labels[api.LabelZone]] = true
				}
			}
			advised := slices.ContainsFunc(s.Advice, func(p api.Problem) bool { return p.Code == api.ProblemClusterZoneHasMajority })
			return err == nil && len(s.Quorum.Voters) == 3 && len(seen) == zones && advised == warns, cluster.JSON(s)
		})
	}
	for node, zone := range map[string]string{"n1": "a", "n2": "a", "n3": "b", "n4": "b"} {
		label(node, zone)
	}
	await(2, true)
	label("n4", "c")
	await(3, false)
	label("n4", "b")
	label("n2", "c")
	await(3, false)
}
