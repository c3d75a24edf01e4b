package dlm_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/dlm/dlmtest"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// mutations lists the rules that package manager adds to those of dlm/core.
var mutations = []mutation.Rule{mutation.LockObeysLease, mutation.LockLeavesTime}

// TestMutations disables one rule at a time. The test must detect each missing rule.
func TestMutations(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // each rule needs seconds of real time
	testproc.AllRulesOn(t)
	ms := make([]testproc.Mutation, len(mutations))
	for i, r := range mutations {
		ms[i] = testproc.Mutation{Rules: string(r)}
	}
	testproc.RequireDetected(t, ms)
}

// TestOneMutation checks whether the disabled rule is detected.
func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	// A stall can delay the next grant as long as the rule would, so one run may show nothing.
	for range 5 {
		if two := twoHolders(t); two != "" {
			fmt.Println("MISSED -", two)
			return
		}
	}
}

// With all rules enabled, a lock is never granted while its previous holder may still be using it.
func TestOldAndNewHolderNeverOverlap(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	testproc.AllRulesOn(t)
	if two := twoHolders(t); two != "" {
		t.Error(two)
	}
}

// twoHolders partitions a node, which keeps running after the other nodes have fenced its storage
// access, and checks the holders of its locks. It returns a description if a lock is held twice or
// granted too early, and "" otherwise.
func twoHolders(t *testing.T) string {
	c := dlmtest.New(t, 2, dlmtest.Lease(1, 2*time.Second))
	_, a := open(t, c, 1, "jobs")
	_, b := open(t, c, 2, "jobs")
	lock(t, a, "stays", dlm.NL) // makes n1 the master
	held := lock(t, a, "held", dlm.EX)

	c.Cut(1)
	select {
	case <-held.Lost():
	case <-time.After(3 * time.Second): // without the lease rule, the client is never notified
	}
	lost := time.Now()
	c.Evict(1)
	c.Fence(1)
	lock(t, b, "held", dlm.EX)
	if d := time.Since(lost); d < dlm.Grace*3/4 {
		return fmt.Sprintf("the next one has a lock %v after it was lost", d)
	}

	lock(t, b, "stays", dlm.EX)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if l, err := a.Lock(ctx, "stays", dlm.EX); err == nil {
		return fmt.Sprintf("a node without a lease has granted %s in %v, which another one has", l.Resource(), l.Mode())
	}
	return ""
}
