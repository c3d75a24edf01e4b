package features

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// filledImage returns a raw image without holes, because only data makes a scrub take time.
func filledImage(t *testing.T, mib int) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "disk.raw")
	if err := os.WriteFile(path, bytes.Repeat([]byte{1}, mib<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// A scheduled comparison continues after a handover, and its result survives the next one.
func TestComparisonContinuesAfterAHandover(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n := c.Nodes[0]
	runOnce(t, n, "volume import v "+filledImage(t, 8)+" --replicas 2 --node n1,n2")
	n.WaitInSync("v", 2)
	runOnce(t, n, "volume handover v --to n1")
	runOnce(t, n, "schedule add scrub s --when monthly --rate 1M")
	runOnce(t, n, "schedule run s")
	first := await(t, c, api.PathVolumes+"/v", "the comparison has advanced", func(v api.Volume) bool {
		return v.Compared != nil && v.Compared.Done > 0
	}).Compared
	runOnce(t, n, "volume handover v --to n2")
	run := await(t, c, api.PathSchedules+"/s", "the run has ended", func(s api.Schedule) bool {
		return len(s.Runs) == 1 && s.Runs[0].State != api.RunRunning
	}).Runs[0]
	runOnce(t, n, "volume handover v --to n1")
	last := await(t, c, api.PathVolumes+"/v", "the result is shown", func(v api.Volume) bool {
		return v.Compared != nil && v.Compared.State == "done"
	}).Compared
	if run.State != api.RunOK || !last.Began.Equal(first.Began) || last.Done != 8<<20 {
		t.Errorf("the run is %s, and the comparison %s, which began as %s", run.State, cluster.JSON(last), cluster.JSON(first))
	}
}

// A comparison waits for a replica that has left, and a user can stop it meanwhile.
func TestComparisonWaitsForAReplica(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	n, away := c.Leader(), c.Nodes[0]
	if away == n {
		away = c.Nodes[1]
	}
	for _, name := range []string{"kept", "stopped"} {
		runOnce(t, n, "volume import "+name+" "+filledImage(t, 8)+" --replicas 2 --node "+n.Name+","+away.Name)
		n.WaitInSync(name, 2)
	}
	runOnce(t, n, "volume verify stopped --rate 256K")
	runOnce(t, n, "volume verify kept --rate 1M")
	away.Kill()
	for _, name := range []string{"kept", "stopped"} {
		await(t, c, api.PathVolumes+"/"+name, "the comparison waits", func(v api.Volume) bool {
			return v.Compared != nil && v.Compared.State == "running" && strings.Contains(v.Compared.Error, "interrupted")
		})
	}
	runOnce(t, n, "volume verify stopped --stop")
	away.Start()
	for name, state := range map[string]string{"kept": "done", "stopped": "stopped"} {
		await(t, c, api.PathVolumes+"/"+name, "the comparison is "+state, func(v api.Volume) bool {
			return len(v.ISR) == 2 && v.Compared != nil && v.Compared.State == state
		})
	}
}
