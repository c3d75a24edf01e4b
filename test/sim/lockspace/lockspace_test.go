package lockspace

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestLockspaces checks SAFETY §5. No two nodes grant locks under different memberships, no
// lockspace starts before failed nodes are fenced, no failure is mistaken for a clean leave, and
// all nodes eventually make progress.
func TestLockspaces(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	testproc.AllRulesOn(t)
	n := 0
	var changes uint64
	var deaths, kills int
	for s := range testproc.Seeds(t, 300) {
		n++
		r := Run(s)
		if r.Broken != "" {
			t.Fatalf("SIM_FROM=%d SIM_SEEDS=1: %s\n%s", s, r.Broken, strings.Join(r.Trace, "\n"))
		}
		changes, deaths, kills = changes+r.Changes, deaths+r.Deaths, kills+r.Kills
	}
	t.Logf("PROOF %d seeds: %d changes of lockspaces, %d deaths of nodes, %d of workers in the middle of a step", n,
		changes, deaths, kills)
	if n >= 100 && (changes < uint64(n) || deaths < n || kills < n) {
		t.Error("too little happened")
	}
}

// mutations lists the rules of SAFETY §5 whose absence the simulation must detect.
var mutations = []mutation.Rule{
	mutation.LockspaceStopsFirst, mutation.LockspaceWaitsForFence, mutation.LockspaceRejoinsLate,
	mutation.LockspaceRenewsComms, mutation.LockspaceObeysLease, mutation.LockspaceHurries, mutation.LockspaceClosesLate,
}

// TestMutations disables one rule at a time. The simulation must detect each missing rule.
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
	for s := range 2000 {
		if r := Run(uint64(s)); r.Broken != "" {
			fmt.Println("MISSED " + strconv.Itoa(s) + " " + r.Broken)
			return
		}
	}
}
