package core

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// mutations lists the rules of SAFETY §5 for Blockhouse's own locks. Each is disabled in one run.
var mutations = []mutation.Rule{
	mutation.LockWaitsForAll, mutation.LockEndsDead, mutation.LockDropsOld, mutation.LockAsksAgain, mutation.LockAnswersOnce,
	mutation.LockForgetsHalves, mutation.LockDoubtsValues, mutation.LockReleases, mutation.LockUncrosses, mutation.LockTokensRise,
	mutation.LockEndsFormer, mutation.LockHandsOver, mutation.LockKeepsParts,
}

// TestMutations disables one rule at a time. The simulation must detect each missing rule.
func TestMutations(t *testing.T) {
	testproc.AllRulesOn(t)
	ms := make([]testproc.Mutation, len(mutations))
	for i, r := range mutations {
		ms[i] = testproc.Mutation{Rules: string(r)}
	}
	testproc.RequireDetected(t, ms)
}

// TestOneMutation searches for the first seed that detects the disabled rule.
func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	for _, node := range []int{2, 3} { // random seeds reach this case only once in about 100,000 runs
		if c := crossing(node); c.broken != "" {
			fmt.Println("MISSED -", c.broken)
			return
		}
	}
	from := testproc.Number(t, "SIM_FROM", 0)
	for s := from; s < from+testproc.Number(t, "SIM_TRIES", 20_000); s++ {
		if c := run(uint64(s), false); c.broken != "" {
			fmt.Println("MISSED", s, c.broken)
			return
		}
	}
}
