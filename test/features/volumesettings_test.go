package features

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// TestVolumeSet changes settings together, and through the commands for single settings.
func TestVolumeSet(t *testing.T) {
	t.Parallel()
	n1 := inprocess.New(t, 1).Up().Node("n1")
	for _, step := range [][2]string{
		{"volume create db --size 1M", "db"},
		{`volume set db write_through=true limits={"iops":500}`, `settings: limits={"iops":500} write_through=true`},
		{"volume set db write_through=false min_in_sync=2", "needs 2 replicas"},
		{"volume limit db --iops 600", `settings: limits={"iops":600} write_through=true`},
		{"volume cache db --mode write-back", "write-back"},
		{`volume set db limits={"iop":500}`, "invalid value"},
		{`volume set db limits={"iops":5}`, "must be at least 100"},
		{"volume set db write_through=null", "must be JSON like false"},
		{"volume set db owner=me", "unknown setting"},
		{"volume show db", `settings: limits={"iops":600} `},
	} {
		out, err := n1.Command(t.Context(), "clusteradm "+step[0])
		if !strings.Contains(strings.Join(strings.Fields(out), " ")+" ", step[1]) {
			t.Fatalf("%s does not print %q: %v\n%s", step[0], step[1], err, out)
		}
	}
}
