package replica

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// mutations lists the rules of SAFETY §1, each of which is disabled in turn. from is the first seed
// that detects the rule's absence. Without it the search would take minutes.
var mutations = []struct {
	off  fault.Rule
	from int
	with string // SIM_WITH
}{
	{off: fault.ReplicaDropsFirst},
	{off: fault.ReplicaSeedsMaps, from: 7},
	{off: fault.ReplicaFillsNew + "," + fault.ReplicaAges}, // the age check alone would also detect a new replica
	{off: fault.ReplicaCopiesBits, from: 10},
	{off: fault.ReplicaCountsDoubt, from: 5},
	{off: fault.ReplicaDrains, from: 54},
	{off: fault.ReplicaRejoinPromises, from: 41},
	{off: fault.ReplicaPromisesLate},
	{off: fault.ReplicaNewEpoch},
	{off: fault.ReplicaAllGrant, from: 5},
	{off: fault.ReplicaRemembersGrants, from: 15},
	{off: fault.ReplicaAttestsProcess, from: 32},
	{off: fault.ReplicaConfirmsReads, from: 22},
	{off: fault.ReplicaReconciles, from: 6},
	{off: fault.ReplicaSuspects, from: 67},
	{off: fault.ReplicaClearsOwn, from: 2066},
	{off: fault.ReplicaMendsDurably, from: 488},
	{off: fault.ReplicaHearsCopies, from: 433},
	{off: fault.ReplicaAnswersFailures, from: 43},
	{off: fault.ReplicaBoundsLog, from: 72},
	{off: fault.ReplicaAges},
	{off: fault.ReplicaRecordsAges},
	{off: fault.ReplicaKeepsLiving, with: "forced"},
	{off: fault.ReplicaWholeFirst, from: 24, with: "rejoin"},
	{off: fault.ReplicaGoesOn, from: 5, with: "together"},
	{off: fault.ReplicaCountsLateFlush, from: 8, with: "late"},
	{off: fault.ReplicaCountsSyncs, from: 57, with: "late"},
	{off: fault.ReplicaRepairsReads, from: 10},
	{off: fault.ReplicaRepairsPartial, from: 17},
	{off: fault.ReplicaSendsHoles},
	{off: fault.ReplicaStopsWhenLossy, from: 52, with: "late"},
	{off: fault.ReplicaMarksSyncs, from: 40, with: "late"},
}

// TestMutations disables each rule in turn and checks that the simulation then fails. Rules can be
// disabled only in a build with the tag mutations, so the test rebuilds itself.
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

// TestOneMutation searches for the first seed that fails without the disabled rule.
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
