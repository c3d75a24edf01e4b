package sim

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// mutationCase is a disabled safety rule whose absence the simulation must detect.
type mutationCase struct {
	off mutation.Rule
	// with lists redundant rules that must be disabled too, because each of them hides the absence
	// of the others.
	with []mutation.Rule
	want string // invariant that must be violated; "" accepts any
	from int    // first seed to try, for rules that are rarely needed
	// shape returns the options for a seed. If it is nil, those of TestSim are used.
	shape func(seed uint64) Options
	// run replaces Run with another simulation, and returns the violation for a seed.
	run func(t *testing.T, seed uint64) string
}

var mutations = []mutationCase{
	{off: mutation.GrantVerifiesLeader},
	{off: mutation.LeaseCountsFromSend, from: 12},
	{off: mutation.LeaseHasMargin},
	{off: mutation.LeaderWaitsForOldLeases},
	{off: mutation.LeaderDoubtsItself},
	{off: mutation.EvictVerifiesLeader, from: 45},
	{off: mutation.ControlCatchesUp, with: []mutation.Rule{mutation.LinkNeverBackwards}},
	{off: mutation.GateWaitsForState},
	{off: mutation.GateShutsAtLeaseEnd, from: 236},
	{off: mutation.TargetsCut},
	{off: mutation.CutDrainsFirst},
	{off: mutation.CutPromiseDurable, with: []mutation.Rule{mutation.GateWaitsForState, mutation.ControlCatchesUp},
		want: epochsRise},
	{off: mutation.CutPendingSuspends},
	{off: mutation.CutOutlivesNode, shape: scrapped},
	{off: mutation.SilenceHasItsTime},
	{off: mutation.PauseProvesNothing},
	{off: mutation.SuccessFences, from: 9},
	{off: mutation.AttemptHasDeadline, from: 7},
	{off: mutation.ExecutorEndsWithLease, with: []mutation.Rule{mutation.ExecutorKeepsTime}, from: 19},
	{off: mutation.FencedNamesEpoch, from: 14},
	{off: mutation.AdmitNeedsFenced},
	{off: mutation.AdmitByKernel},
	{off: mutation.RebootProvesLate, shape: cloned, want: leasesProtect},
	{off: mutation.AdmissionComesFirst, shape: coldStart, want: coldStartIsQuiet, from: 107},
	{off: mutation.GoneStaysGone, shape: replaced, want: deadWritesEnd},
	{off: mutation.AdmitWaitsForAttempts, from: 17},
	{off: mutation.DiskHandedOverDry, run: func(_ *testing.T, seed uint64) string { return disk(seed) }},
	{off: mutation.VoterKeepsLog, run: runOldLog, from: 14},
	{off: mutation.HalvesStop, run: func(_ *testing.T, seed uint64) string { return Halves(seed).Violation }},
}

func (m *mutationCase) rules() string {
	s := string(m.off)
	for _, w := range m.with {
		s += "," + string(w)
	}
	return s
}

// TestMutations disables each rule in turn and requires a violation. Rules can be disabled only in
// a build with the tag mutations, so the test rebuilds itself.
func TestMutations(t *testing.T) {
	testproc.AllRulesOn(t)
	ms := make([]testproc.Mutation, len(mutations))
	for i, m := range mutations {
		ms[i] = testproc.Mutation{Rules: m.rules(), Env: []string{fmt.Sprint("SIM_ROW=", i)}}
	}
	testproc.RequireDetected(t, ms)
}

// TestOneMutation looks for the first seed that detects the disabled rules.
func TestOneMutation(t *testing.T) {
	testproc.MutationChild(t)
	i, err := strconv.Atoi(os.Getenv("SIM_ROW"))
	if err != nil {
		t.Fatal(err)
	}
	m := mutations[i]
	if f, err := strconv.Atoi(os.Getenv("SIM_FROM")); err == nil {
		m.from = f // for finding a good starting seed for a row
	}
	for s := m.from; s < m.from+250; s++ {
		if m.run != nil {
			if broken := m.run(t, uint64(s)); broken != "" {
				fmt.Printf("MISSED %d %s\n", s, broken)
				return
			}
			continue
		}
		o := shape(uint64(s))
		if m.shape != nil {
			o = m.shape(uint64(s))
		}
		if o.Nodes > 8 {
			continue
		}
		if r := Run(o); r.Violation != "" && (m.want == "" || r.Invariant == m.want) {
			fmt.Printf("MISSED %d %s\n", s, r.Violation)
			return
		}
	}
}
