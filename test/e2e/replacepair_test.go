package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestOneOfTwoVotersIsReplaced reinstalls a node of a pair with an arbiter.
func TestOneOfTwoVotersIsReplaced(t *testing.T) {
	t.Parallel()
	cluster.Bin(t)
	d := newTwoNodeCluster(t)
	n1, n2 := d.Nodes[0], d.Nodes[1]
	d.setArbiter()
	d.paired()
	cluster.NewCaller(t, n1.API()).CreateVolume(api.VolumeCreate{Name: "v", Size: 1 << 20, Replicas: 2, Node: "n1,n2"})
	n1.WaitInSync("v", 2)

	n2.PowerCut()
	mustRun(t, d.Cluster, n1, "clusteradm fence_manual n2 --yes-i-reset-it n2")
	mustRun(t, d.Cluster, n1, "clusteradm node replace n2 --yes")
	if err := os.RemoveAll(filepath.Join(n2.Dir, "data")); err != nil {
		t.Fatal(err)
	}
	n2.Start()
	n2.Join(n1)
	n1.WaitInSync("v", 2)
	life := d.paired()

	rec := d.arbiterRecord()
	for node, want := range map[string]race.Verdict{race.Voter("n1", 1): race.Free, race.Voter("n2", 3): race.Free,
		race.Voter("n2", 2): race.Blocked, "n3": race.Blocked} {
		if got := rec.Judge(rec.Cluster, node, life); got != want {
			t.Errorf("the verdict of %#v for %s is %d, want %d", rec, node, got, want)
		}
	}
	n1.PowerCut()
	d.survivor("the replacement is alone", life, n2)
}

// arbiterRecord reads the cluster's record from the arbiter's disk.
func (d *twoNodeCluster) arbiterRecord() (rec race.Record) {
	d.t.Helper()
	files, err := filepath.Glob(filepath.Join(d.Dir, "third", "arbiter", "records", "*.json"))
	if len(files) != 1 {
		d.t.Fatalf("the arbiter has the records %q: %v", files, err)
	}
	b, err := os.ReadFile(files[0])
	if err == nil {
		err = json.Unmarshal(b, &rec)
	}
	if err != nil {
		d.t.Fatal(err)
	}
	return rec
}
