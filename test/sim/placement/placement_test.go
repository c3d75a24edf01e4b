package placement

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Groups stay together and primaries follow their hosts, without oscillating (SAFETY §12).
func TestPlacement(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	testproc.AllRulesOn(t)
	n := 0
	var sum Outcome
	for s := range testproc.Seeds(t, 60) {
		n++
		r := Run(s)
		if r.Broken != "" {
			t.Fatalf("SIM_FROM=%d SIM_SEEDS=1: %s\n%s", s, r.Broken, strings.Join(r.Trace, "\n"))
		}
		sum.Reunions, sum.Follows = sum.Reunions+r.Reunions, sum.Follows+r.Follows
		sum.Interrupted, sum.Delayed = sum.Interrupted+r.Interrupted, sum.Delayed+r.Delayed
	}
	t.Logf("PROOF %d seeds: %d reunions, %d moves that followed hosts, %d leader changes during a move, %d delayed changes",
		n, sum.Reunions, sum.Follows, sum.Interrupted, sum.Delayed)
	if n >= 50 && min(sum.Reunions, sum.Follows, sum.Interrupted, sum.Delayed) < n/2 {
		t.Error("too little happened")
	}
}

// mutations are the rules of SAFETY §12 whose absence the simulation must detect.
var mutations = []mutation.Rule{
	mutation.PathsNeedInSync, mutation.GroupMovesTogether, mutation.GroupKeepsSurvivor, mutation.MoveStrandsNoHost,
	mutation.MoveBacksOff,
}

// TestMutations disables each rule in turn and verifies that the simulation detects its absence.
func TestMutations(t *testing.T) {
	testproc.AllRulesOn(t)
	var ms []testproc.Mutation
	for _, r := range mutations {
		ms = append(ms, testproc.Mutation{Rules: string(r)})
	}
	testproc.RequireDetected(t, ms)
}

// TestOneMutation searches for the first seed that detects the disabled rule.
func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	for s := range 200 {
		if r := Run(uint64(s)); r.Broken != "" {
			fmt.Printf("MISSED %d %s\n", s, r.Broken)
			return
		}
	}
}
