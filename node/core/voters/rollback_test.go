package voters

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// keepsArbiter reports whether a node of incarnation 5 keeps its arbiter when it rejoins next.
func keepsArbiter(next uint64) bool {
	s := QuorumState{State: race.State{Incarnation: 5, Phase: race.Rejoin, Next: next},
		Arbiter: arbiter.Spec{Address: "old:7423"}, Version: 2}
	s.Settle()
	return s.Arbiter.Address != "" || s.Version != 0
}

func TestSettleForgetsTheArbiterAfterARollback(t *testing.T) {
	t.Parallel()
	if !keepsArbiter(6) {
		t.Error("the loser of an arbitration forgets the arbiter, although the log continues without a loss")
	}
	if keepsArbiter(1 << 40) {
		t.Error("a node keeps an arbiter that the restored log may not have")
	}
}

func TestMutation(t *testing.T) {
	t.Parallel()
	if os.Getenv(testproc.MutationEnv) != "" {
		fmt.Println("kept:", keepsArbiter(1<<40))
		return
	}
	out, err := testproc.Mutated(t)(string(mutation.RollbackForgetsArbiter), "^TestMutation$")
	if err != nil || !strings.Contains(string(out), "kept: true") {
		t.Fatalf("switching off %s changes nothing: %v\n%s", mutation.RollbackForgetsArbiter, err, out)
	}
}
