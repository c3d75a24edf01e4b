package status

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// A filled replica does not help the hosts of a clone unless it is the primary.
func TestCloneWithAnUnfilledPrimaryIsFaulted(t *testing.T) {
	t.Parallel()
	p := viewWithReplicas(replica.Config{Primary: "a", ISR: []string{"a", "x"}}, map[string]replica.State{"a": {}, "x": {}})
	v := p.Storage.Volumes["u"]
	v.Origin, v.Filling = &storage.Origin{Volume: "lost"}, []string{"a"}
	v.Source = &storage.Source{Origin: *v.Origin}
	p.Leases["a"].Volumes[0].Clone = &ipc.CloneReport{Error: "no node has the source"}
	if got := CloneProblems(p); len(got) != 1 || got[0].Severity != api.HealthFaulted ||
		got[0].Command != "clusteradm volume handover v1 --to x" {
		t.Errorf("with an unfilled primary, the problems are %+v", got)
	}
	v.Config.Primary = "x"
	if got := CloneProblems(p); len(got) != 1 || got[0].Code != api.ProblemCloneStalled {
		t.Errorf("with a filled primary, the problems are %+v", got)
	}
}
