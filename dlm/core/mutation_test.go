package core

import (
	"fmt"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// mutations are the rules of SAFETY §5 about our own locks, each of which is switched off
// once.
var mutations = []fault.Rule{
	fault.LockWaitsForAll, fault.LockEndsDead, fault.LockDropsOld, fault.LockAsksAgain, fault.LockAnswersOnce,
	fault.LockForgetsHalves, fault.LockDoubtsValues, fault.LockReleases, fault.LockUncrosses, fault.LockTokensRise,
	fault.LockEndsFormer, fault.LockHandsOver, fault.LockKeepsParts,
}

// TestMutations switches off one rule after the other: each must be missed.
func TestMutations(t *testing.T) {
	testproc.AllRulesOn(t)
	ms := make([]testproc.Mutation, len(mutations))
	for i, r := range mutations {
		ms[i] = testproc.Mutation{Rules: string(r)}
	}
	testproc.Missed(t, ms)
}

// TestOneMutation looks for the first seed that misses the rule which is off.
func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	for _, node := range []int{2, 3} { // the seeds come to that once in some 100,000 runs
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
