package gray

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestSaturatedNetwork lets a host copy data as fast as the first network allows. The second network has a tenth of
// that speed, and both switches drop the packets that exceed their buffers. Nothing is broken, so no connection may
// change its link, no replica may be dropped, and no problem may appear.
func TestSaturatedNetwork(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "qemu-img", "tc")
	length := cmp.Or(testproc.Duration(t), 10*time.Minute)
	r := newRig(t, three)
	r.CreateLUN(api.LUNCreate{Target: r.iqn, Volume: "image", Size: 64 << 20, Replicas: len(r.Nodes), LUN: 2})
	primary := r.Node(r.Nodes[0].WaitInSync("image", len(r.Nodes)).Primary)
	// The host has its own link to the primary, so that the replicas' traffic alone fills the first network.
	direct, machine := r.net.Bridge(address(3, 254)+"/24"), r.links["host"][0].Node()
	direct.Attach(machine, address(3, hostIndex)+"/24")
	portal := direct.Attach(r.links[primary.Name][0].Node(), address(3, primary.Index)+"/24").IP()
	r.awaitOK()
	for _, n := range r.Nodes {
		for i, rate := range []string{"80mbit", "8mbit"} {
			r.links[n.Name][i].Shape(rate)
		}
	}

	before := r.disturbances()
	copying := machine.Start(testproc.Spec{Name: "copy", Args: []string{"qemu-img", "bench", "-f", "raw", "-t", "none", "-w",
		"-c", "1000000", "-d", "16", "-s", "128k", fmt.Sprintf("iscsi://%s/%s/2", portal, r.iqn)}})
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(time.Second) {
		if s, ok, saw := r.isOK(); !ok || len(s.Problems) > 0 {
			t.Fatal(saw, cluster.JSON(s.Problems))
		}
	}
	if err := copying.Kill(); err != nil {
		t.Fatal(err)
	}
	if after := r.disturbances(); after != before {
		t.Errorf("the nodes have logged %+v after the copy, and %+v before it", after, before)
	}
	sent, dropped := r.links[r.others(primary)[0].Name][0].Shaped()
	if dropped == 0 {
		t.Fatalf("the copy has not saturated the first network, which has carried %d bytes", sent)
	}
	t.Logf("PROOF %v at %.0f of 80 Mbit/s with %d dropped packets: no change of link, no dropped replica and no problem",
		length, float64(sent)*8/1e6/length.Seconds(), dropped)
}

// disturbances counts what a busy link must not cause.
type disturbances struct{ linkChanges, droppedReplicas int }

func (r *rig) disturbances() (d disturbances) {
	for _, n := range r.Nodes {
		log := n.Logs()
		d.linkChanges += strings.Count(log, "connections to a node use another link")
		d.droppedReplicas += strings.Count(log, "replica.dropped")
	}
	return d
}
