package status

import (
	"slices"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// The manual advises a handover to find out which replica is correct.
func TestDifferenceLastsUntilAComparisonFindsNone(t *testing.T) {
	t.Parallel()
	at := func(second int64) time.Time { return time.Unix(1e9+second, 0) }
	found := replica.Verify{State: "done", Ended: at(2), Open: 4096}
	recorded := map[string]Difference{}
	for _, c := range []struct {
		name     string
		replicas []string // the primary comes first
		report   replica.Verify
		differ   bool
	}{
		{"found", []string{"n1", "n2"}, found, true},
		{"handover or restart", []string{"n2", "n1"}, replica.Verify{}, true},
		{"older result", []string{"n2", "n1"}, replica.Verify{State: "done", Ended: at(1)}, true},
		{"next comparison", []string{"n2", "n1"}, replica.Verify{State: "running", Began: at(3)}, true},
		{"stopped", []string{"n2", "n1"}, replica.Verify{State: "stopped", Ended: at(4), Done: 1, Size: 2}, true},
		{"repaired", []string{"n2", "n1"}, replica.Verify{State: "done", Ended: at(5)}, false},
		{"former primary", []string{"n1", "n2"}, found, false},
		{"found again", []string{"n1", "n2"}, replica.Verify{State: "running", Began: at(6), Open: 4096}, true},
		{"one replica", []string{"n1"}, replica.Verify{State: "done", Ended: at(7), Open: 4096}, false},
		{"new replica", []string{"n1", "n3"}, replica.Verify{State: "done", Ended: at(7), Open: 4096}, false},
	} {
		v := &storage.Volume{Name: "db", State: storage.Ready,
			Config: replica.Config{UUID: "u", Primary: c.replicas[0], ISR: c.replicas}}
		r := ipc.VolumeReport{UUID: "u", State: "serving", Replica: &replica.State{Verify: c.report}}
		p := View{Node: "n1", Members: &members.State{Members: map[string]*members.Record{}}, Differences: recorded,
			Storage: &storage.State{Volumes: map[string]*storage.Volume{"u": v}},
			Leases: map[string]lease.Seen{c.replicas[0]: {Left: time.Second, Renewed: true,
				Renewal: lease.Renewal{Volumes: []ipc.VolumeReport{r}}}}}
		got := slices.ContainsFunc(Of(p).Problems, func(x api.Problem) bool { return x.Code == api.ProblemVolumeReplicasDiffer })
		if got != c.differ {
			t.Errorf("%s: status reports a difference: %v, want %v", c.name, got, c.differ)
		}
		recorded["u"] = DifferenceOf(p.VerificationInput(), v)
	}
}
