package e2e

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestOneOfTwoVotersIsReplaced reinstalls a node of a pair with an arbiter.
func TestOneOfTwoVotersIsReplaced(t *testing.T) {
	t.Parallel()
	cluster.Bin(t)
	d := newTwoNodeCluster(t)
	n1, n2 := d.Nodes[0], d.Nodes[1]
	cluster.NewCaller(t, n1.API()).OK("POST", api.PathArbiter, d.arbiter, nil)
	d.paired()
	cluster.NewCaller(t, n1.API()).CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20, Replicas: 2, Node: "n1,n2"})
	n1.WaitInSync("v", 2)

	n2.PowerCut()
	for _, command := range []string{"fence_manual n2 --yes-i-reset-it n2", "node replace n2 --yes"} {
		d.Wait(command, time.Minute, func() (bool, string) {
			out, err := n1.Command(t.Context(), "clusteradm "+command)
			return err == nil, out
		})
	}
	if err := os.RemoveAll(filepath.Join(n2.Dir, "data")); err != nil {
		t.Fatal(err)
	}
	n2.Start()
	n2.Join(n1)
	n1.WaitInSync("v", 2)
	d.paired()
}
