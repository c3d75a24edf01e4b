package voters

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

// TestSplitBrainProblem checks that a partition with outdated keys gets its own code and command.
func TestSplitBrainProblem(t *testing.T) {
	t.Parallel()
	for newKeys, want := range map[bool]api.Problem{
		false: {Code: api.ProblemClusterSplitBrain, Command: "clusteradm cluster recover"},
		true:  {Code: api.ProblemClusterSuperseded, Command: "clusteradm leave --force"},
	} {
		got := SplitBrainProblem(&Partition{Node: "n2", NewKeys: newKeys}, &Partition{Node: "n1"})
		if got.Code != want.Code || got.Command != want.Command || got.Kind != "cluster" || got.Severity != api.HealthNoQuorum {
			t.Errorf("new keys %v: %+v", newKeys, got)
		}
	}
}
