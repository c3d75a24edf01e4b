package service

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// No service ever runs on two nodes, and all services run once the faults have stopped (SAFETY §8).
func TestServices(t *testing.T) {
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
		sum.Starts, sum.Deaths, sum.Kills, sum.Lapses = sum.Starts+r.Starts, sum.Deaths+r.Deaths, sum.Kills+r.Kills,
			sum.Lapses+r.Lapses
		sum.Reloads += r.Reloads
	}
	t.Logf("PROOF %d seeds: %d starts of services, %d evictions, %d deaths of workers, %d leases waited for", n,
		sum.Starts, sum.Deaths, sum.Kills, sum.Lapses)
	if n >= 50 && (sum.Starts < 10*n || sum.Deaths < n || sum.Kills < n || sum.Lapses < n/4 || sum.Reloads < n) {
		t.Error("too little happened")
	}
}

// mutations are the rules of SAFETY §8 whose absence the simulation must detect.
var mutations = []mutation.Rule{
	mutation.ServiceOneOwner, mutation.ServiceReportsNameOwner, mutation.ServiceOutlivesFence,
	mutation.ServiceEndsWithLease, mutation.ServiceStartsOnce,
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
	for s := range 2000 {
		if r := Run(uint64(s)); r.Broken != "" {
			fmt.Println("MISSED " + strconv.Itoa(s) + " " + r.Broken)
			return
		}
	}
}
