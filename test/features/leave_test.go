package features

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

// The leaving node is the leader, so its successor has to decide before it has received all reports.
func TestOnlyAnAcceptedLeaveMovesVolumes(t *testing.T) {
	t.Parallel()
	c := inprocess.New(t, 3).Up()
	c.WaitForVoters()
	leaver, other := c.Leader(), c.Nodes[0]
	if other == leaver {
		other = c.Nodes[1]
	}
	d := newMarkedDisk(t, c, leaver.Name, other.Name)
	d.write(7)
	typeCommand(t, c, other, "volume handover db --to "+leaver.Name)
	typeCommand(t, c, other, "volume min-in-sync db --replicas 2")

	if out := refusal(t, leaver, "leave --force --yes"); !strings.Contains(out, "min-in-sync") {
		t.Fatalf("the leave was refused for another reason: %s", out)
	}
	if v := other.WaitInSync("db", 2); v.Primary != leaver.Name {
		t.Errorf("the refused leave has moved db to %s", v.Primary)
	}

	typeCommand(t, c, other, "volume min-in-sync db --replicas 1 --yes")
	runOnce(t, leaver, "leave --force --yes")
	if v := other.WaitInSync("db", 1); v.Primary != other.Name {
		t.Errorf("after the leave, %s serves db", v.Primary)
	}
}
