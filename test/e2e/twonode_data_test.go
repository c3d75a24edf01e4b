package e2e

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
)

// TestTiebreakPrefersCurrentData partitions a pair of which only n2 has an in-sync replica.
func TestTiebreakPrefersCurrentData(t *testing.T) {
	t.Parallel()
	d, ctx := newTwoNodeCluster(t), t.Context()
	n2 := d.Nodes[1]
	if _, err := api.Post[api.Done](ctx, n2.API(), api.PathArbiter, d.arbiter); err != nil {
		t.Fatal(err)
	}
	life := d.paired()
	d.CreateLUN(api.LUNCreate{Target: n2.OpenTarget(ctx, "disks"), Volume: "v", Size: 1 << 20, Replicas: 2, Node: "n2,n1", LUN: 1})
	n2.WaitInSync("v", 2)
	d.net.Drop(d.ports[0], d.ports[1], testnet.Traffic{DestinationPort: 7424})
	if v := n2.WaitInSync("v", 1); v.Primary != n2.Name {
		t.Fatalf("%s has taken over the volume", v.Primary)
	}
	d.change(ctx, d.Nodes[0], time.Minute) // n1 has then applied the change of the volume
	d.cut()
	if winner, _ := d.survivor("partition", life, d.Nodes...); winner != n2 {
		t.Errorf("%s has won, although only n2 has the data", winner.Name)
	}
}
