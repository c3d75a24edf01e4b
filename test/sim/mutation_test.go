package sim

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
)

// mutation is a disabled safety rule whose absence the simulation must detect.
type mutation struct {
	off fault.Rule
	// with lists redundant rules that must be disabled too, because each of them hides the absence
	// of the others.
	with []fault.Rule
	want string // invariant that must be violated; "" accepts any
	from int    // first seed to try, for rules that are rarely needed
	// shape returns the options for a seed. If it is nil, those of TestSim are used.
	shape func(seed uint64) Options
	// run replaces Run with another simulation, and returns the violation for a seed.
	run func(t *testing.T, seed uint64) string
}

var mutations = []mutation{
	{off: fault.GrantVerifiesLeader},
	{off: fault.LeaseCountsFromSend, from: 12},
	{off: fault.LeaseHasMargin},
	{off: fault.LeaderWaitsForOldLeases},
	{off: fault.LeaderDoubtsItself},
	{off: fault.EvictVerifiesLeader, from: 45},
	{off: fault.ControlCatchesUp, with: []fault.Rule{fault.LinkNeverBackwards}},
	{off: fault.GateWaitsForState},
	{off: fault.GateShutsAtLeaseEnd, from: 236},
	{off: fault.TargetsCut},
	{off: fault.CutDrainsFirst},
	{off: fault.CutPromiseDurable, with: []fault.Rule{fault.GateWaitsForState, fault.ControlCatchesUp}, want: epochsRise},
	{off: fault.CutPendingSuspends},
	{off: fault.CutOutlivesNode, shape: scrapped},
	{off: fault.SilenceHasItsTime},
	{off: fault.PauseProvesNothing},
	{off: fault.SuccessFences, from: 9},
	{off: fault.AttemptHasDeadline, from: 7},
	{off: fault.ExecutorEndsWithLease, with: []fault.Rule{fault.ExecutorKeepsTime}, from: 19},
	{off: fault.FencedNamesEpoch, from: 14},
	{off: fault.AdmitNeedsFenced},
	{off: fault.AdmitByKernel},
	{off: fault.RebootProvesLate, shape: cloned, want: leasesProtect},
	{off: fault.GoneStaysGone, shape: replaced, want: deadWritesEnd},
	{off: fault.AdmitWaitsForAttempts, from: 17},
	{off: fault.DiskHandedOverDry, run: func(_ *testing.T, seed uint64) string { return disk(seed) }},
	{off: fault.VoterKeepsLog, run: runOldLog, from: 14},
	{off: fault.HalvesStop, run: func(_ *testing.T, seed uint64) string { return Halves(seed).Violation }},
}

func (m *mutation) rules() string {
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
	testproc.Missed(t, ms)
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
