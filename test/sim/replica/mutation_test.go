package replica

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// mutations are the rules of SAFETY §1, each of which is switched off once. from is the
// seed to begin with: the first that misses the rule, or the search takes minutes.
var mutations = []struct {
	off  fault.Rule
	from int
	with string // SIM_WITH
}{
	{off: fault.ReplicaDropsFirst},
	{off: fault.ReplicaSeedsMaps},
	{off: fault.ReplicaFillsNew + "," + fault.ReplicaAges, from: 43}, // a new copy is younger than what the node had before
	{off: fault.ReplicaCopiesBits},
	{off: fault.ReplicaCountsDoubt},
	{off: fault.ReplicaDrains, from: 29},
	{off: fault.ReplicaRejoinPromises, from: 92},
	{off: fault.ReplicaPromisesLate},
	{off: fault.ReplicaNewEpoch},
	{off: fault.ReplicaAllGrant, from: 37},
	{off: fault.ReplicaRemembersGrants, from: 135},
	{off: fault.ReplicaAttestsProcess, from: 115},
	{off: fault.ReplicaConfirmsReads, from: 132},
	{off: fault.ReplicaReconciles},
	{off: fault.ReplicaSuspects, from: 11},
	{off: fault.ReplicaClearsOwn, from: 914},
	{off: fault.ReplicaMendsDurably, from: 1336},
	{off: fault.ReplicaHearsCopies, from: 515},
	{off: fault.ReplicaAnswersFailures, from: 97},
	{off: fault.ReplicaBoundsLog, from: 89},
	{off: fault.ReplicaAges, from: 48},
	{off: fault.ReplicaRecordsAges, from: 185},
	{off: fault.ReplicaKeepsLiving, with: "forced"},
	{off: fault.ReplicaWholeFirst, from: 1259},
	{off: fault.ReplicaGoesOn, with: "together"},
	{off: fault.ReplicaCountsLateFlush, with: "late"},
	{off: fault.ReplicaCountsSyncs, with: "late"},
}

// TestMutations switches off one rule after the other: each must be missed. The rules
// can be switched off only in a build with the tag mutations, so the test builds itself
// anew.
func TestMutations(t *testing.T) {
	testproc.AllRulesOn(t)
	ms := make([]testproc.Mutation, len(mutations))
	for i, m := range mutations {
		ms[i] = testproc.Mutation{Rules: string(m.off), Env: []string{fmt.Sprint("SIM_FROM=", m.from)}}
		if m.with != "" {
			ms[i].Env = append(ms[i].Env, "SIM_WITH="+m.with)
		}
	}
	testproc.Missed(t, ms)
}

// TestOneMutation looks for the first seed that misses the rule which is off.
func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	from := testproc.Number(t, "SIM_FROM", 0)
	for s := from; s < from+testproc.Number(t, "SIM_TRIES", 400); s++ {
		if r := Run(Shape(uint64(s))); r.Broken != "" {
			fmt.Println("MISSED " + strconv.Itoa(s) + " " + r.Broken)
			return
		}
	}
}
