package features

import (
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// Each command with --wait returns only when the cluster reports the result.
func TestVolumeCommandsWait(t *testing.T) {
	t.Parallel()
	n := inprocess.New(t, 3).Up().Nodes[1]
	after := func(command string) api.Volume {
		t.Helper()
		if out, err := n.Command(t.Context(), "clusteradm volume "+command); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
		v, err := api.Get[api.Volume](t.Context(), n.API(), api.PathVolumes+"/v")
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
	after("create v --size 8mib --integrity --replicas 1 --node n1")
	after("wait v")
	if v := after("scrub v --rate 8M --wait"); v.Checksums == nil || v.Checksums.Scrub == nil ||
		v.Checksums.Scrub.State != "done" {
		t.Errorf("the scrub is not complete: %s", cluster.JSON(v))
	}
	if v := after("replica add v n2 --wait"); len(v.ISR) != 2 {
		t.Errorf("the new replica is not in sync: %s", cluster.JSON(v))
	}
	if v := after("verify v --rate 8M --wait"); v.Compared == nil || v.Compared.State != "done" {
		t.Errorf("the comparison is not complete: %s", cluster.JSON(v))
	}
	if v := after("replica replace v n1 n3 --wait"); len(v.ISR) != 2 || slices.Contains(v.Replicas, "n1") {
		t.Errorf("the replica has not moved: %s", cluster.JSON(v))
	}
}
