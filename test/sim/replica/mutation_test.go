package replica

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// mutations lists the rules of SAFETY §1 and §9, each of which is disabled in turn. from is the first
// seed that detects the rule's absence. Without it the search would take minutes.
var mutations = []struct {
	off  mutation.Rule
	from int
	with string // SIM_WITH
	// snapshots is set if the runs take snapshots, whose flushes would hide the absence of other rules.
	snapshots bool
}{
	{off: mutation.ReplicaDropsFirst},
	{off: mutation.ReplicaSeedsMaps, from: 8},
	{off: mutation.ReplicaFillsNew + "," + mutation.ReplicaAges, from: 33}, // the age check alone would also detect a new replica
	{off: mutation.ReplicaCopiesBits, from: 15},
	{off: mutation.ReplicaCountsDoubt, from: 14},
	{off: mutation.ReplicaDrains, from: 70},
	{off: mutation.ReplicaRejoinPromises, from: 102},
	{off: mutation.ReplicaPromisesLate},
	{off: mutation.ReplicaNewEpoch, from: 2},
	{off: mutation.ReplicaAllGrant, from: 13},
	{off: mutation.ReplicaRemembersGrants, from: 87},
	{off: mutation.ReplicaAttestsProcess, from: 2},
	{off: mutation.ReplicaConfirmsReads, from: 36},
	{off: mutation.ReplicaReconciles, from: 6},
	{off: mutation.ReplicaSuspects, from: 67},
	{off: mutation.ReplicaMendsDurably, from: 488},
	{off: mutation.ReplicaHearsCopies, from: 16},
	{off: mutation.ReplicaAnswersFailures, from: 49},
	{off: mutation.ReplicaBoundsLog, from: 107},
	{off: mutation.ReplicaAges, from: 52},
	{off: mutation.ReplicaRecordsAges, from: 477},
	{off: mutation.ReplicaKeepsLiving, with: "forced"},
	{off: mutation.ReplicaWholeFirst, from: 39, with: "rejoin"},
	{off: mutation.ReplicaGoesOn, from: 9, with: "together"},
	{off: mutation.ReplicaCountsLateFlush, from: 21, with: "late"},
	{off: mutation.ReplicaCountsSyncs, from: 404, with: "late"},
	{off: mutation.ReplicaRepairsReads, from: 98},
	{off: mutation.ReplicaRepairsPartial, from: 77},
	{off: mutation.ReplicaSendsHoles, from: 6},
	{off: mutation.ReplicaStopsWhenLossy, from: 197, with: "late"},
	{off: mutation.ReplicaMarksSyncs, from: 89, with: "late"},
	{off: mutation.ReplicaStaysSuspect, from: 90, with: "stops"},
	{off: mutation.ReplicaDropsInOrder, from: 80, with: "stops"},
	{off: mutation.ReplicaIsolatedYields, with: "unplug"},
	{off: mutation.ReplicaKeepsMinimum, with: "minimum"},
	{off: mutation.ReplicaFlushesLater, with: "commits"},
	{off: mutation.ReplicaTracksCaches, with: "commits"},
	{off: mutation.ReplicaConfirmsFlushes, from: 2, with: "commits"},
	{off: mutation.ReplicaChecksHistory, from: 165, with: "recoveries"},
	{off: mutation.ReplicaBeginsLineage, from: 13, with: "recoveries"},
	{off: mutation.SnapshotIsOrdered, snapshots: true},
	{off: mutation.SnapshotOnlyInSync, from: 42, snapshots: true},
	{off: mutation.SnapshotNeedsOwnData, from: 20, snapshots: true},
	{off: mutation.SnapshotSkipsDamage, from: 312, snapshots: true},
}

// TestMutations disables each rule in turn and checks that the simulation then fails. Rules can be
// disabled only in a build with the tag mutations, so the test rebuilds itself.
func TestMutations(t *testing.T) {
	testproc.AllRulesOn(t)
	ms := make([]testproc.Mutation, len(mutations))
	for i, m := range mutations {
		ms[i] = testproc.Mutation{Rules: string(m.off), Env: []string{fmt.Sprint("SIM_FROM=", m.from)}}
		if !m.snapshots {
			ms[i].Env = append(ms[i].Env, "SIM_SNAPSHOTS=0")
		}
		if m.with != "" {
			ms[i].Env = append(ms[i].Env, "SIM_WITH="+m.with)
		}
	}
	testproc.RequireDetected(t, ms)
}

// TestOneMutation searches for the first seed that fails without the disabled rule.
func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	from := testproc.Number(t, "SIM_FROM", 0)
	run := func(seed uint64) Result { return Run(Shape(seed)) }
	if os.Getenv("SIM_WITH") == "recoveries" {
		run = func(seed uint64) Result { return RunRecoveries(seed, false) }
	}
	for s := from; s < from+testproc.Number(t, "SIM_TRIES", 400); s++ {
		if r := run(uint64(s)); r.Broken != "" {
			fmt.Println("MISSED " + strconv.Itoa(s) + " " + r.Broken)
			return
		}
	}
}
