package sim

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

func report(t *testing.T, o Options, r Result) {
	t.Helper()
	r = Shrink(o, r)
	var fs []string
	for _, f := range r.Faults {
		fs = append(fs, f.String())
	}
	t.Errorf("seed %d: %s\nfaults that are enough:\n  %s\nhow it ended:\n%s", r.Seed, r.Violation,
		strings.Join(fs, "\n  "), strings.Join(r.Trace[max(0, len(r.Trace)-60):], "\n"))
}

// shape returns the cluster for a seed. Most clusters are small, because small clusters have the
// same failures, and every hundredth is large.
func shape(seed uint64) Options {
	o := Options{Nodes: 3 + int(seed%4), Voters: 3, Targets: 1 + int(seed/4%3), Seed: seed, For: 3 * time.Minute,
		Pauses: seed%3 == 0}
	if o.Nodes > 4 {
		o.Voters = 5
	}
	if seed%100 == 99 {
		o.Nodes, o.Voters, o.Targets, o.For = 128, 5, 8, time.Minute
	}
	return o
}

// scrapped returns a cluster whose last node dies while its writes hang in a target's disk. An
// operator confirms that the node is off, removes it and replaces it.
func scrapped(seed uint64) Options {
	o := shape(seed)
	o.Nodes, o.Voters, o.Targets, o.For = 4, 3, 1, time.Minute
	o.Faults = []Fault{
		{At: 4 * time.Second, For: 40 * time.Second, Kind: "stuck", Node: 0},
		{At: 5 * time.Second, For: 2 * time.Second, Kind: "scrap", Node: 3},
		{At: 9 * time.Second, For: 200 * time.Millisecond, Kind: "operator", Node: 3},
	}
	return o
}

// TestScrappedNode checks that the in-flight writes of a dead node never land on data that other
// nodes use, even though the node is removed and replaced.
func TestScrappedNode(t *testing.T) {
	removed := 0
	for s := range testproc.Seeds(t, 12) {
		r := Run(scrapped(s))
		if r.Violation != "" {
			report(t, scrapped(r.Seed), r)
			return
		}
		if strings.Contains(strings.Join(r.Trace, "\n"), "n4 is removed") {
			removed++
		}
	}
	if removed == 0 {
		t.Error("no machine was removed in any run")
	}
}

// TestSim runs the cluster through random faults; no seed may break an invariant.
func TestSim(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	var sum Result
	seen := map[string]int{}
	var failed *Result // the result of the lowest seed that has failed
	run := func(seed uint64) Result { return Run(shape(seed)) }
	n := testproc.RunSeeds(testproc.Seeds(t, 12), run, func(r Result) bool {
		for k, v := range r.Seen {
			seen[k] += v
		}
		sum.Writes += r.Writes
		sum.Fences += r.Fences
		sum.Evictions += r.Evictions
		sum.Admissions += r.Admissions
		sum.Attempts += r.Attempts
		if r.Violation != "" && (failed == nil || r.Seed < failed.Seed) {
			failed = &r
		}
		return failed == nil
	})
	if failed != nil {
		report(t, shape(failed.Seed), *failed)
		return
	}
	t.Logf("PROOF %d seeds: %d writes, %d evictions, %d fences, %d admissions, %d runs of agents; no violation of", n,
		sum.Writes, sum.Evictions, sum.Fences, sum.Admissions, sum.Attempts)
	for _, name := range invariants {
		t.Logf("PROOF %10d cases of %s", seen[name], name)
		if seen[name] == 0 {
			t.Errorf("no case was seen of: %s", name)
		}
	}
	for name := range seen {
		if !slices.Contains(invariants, name) {
			t.Errorf("an invariant without a name: %s", name)
		}
	}
}

// cloned returns a cluster in which a clone of the last node is switched on next to the original.
func cloned(seed uint64) Options {
	return Options{Nodes: 4, Voters: 3, Targets: 2, Seed: seed, For: time.Minute, Faults: []Fault{
		{At: 8 * time.Second, For: 20 * time.Second, Kind: "copy", Node: 3},
	}}
}

// replaced returns a cluster whose last node is partitioned until a clone has taken its place and
// has gone again.
func replaced(seed uint64) Options {
	return Options{Nodes: 4, Voters: 3, Targets: 2, Seed: seed, For: time.Minute, Faults: []Fault{
		{At: 5 * time.Second, For: 25 * time.Second, Kind: "cut", Node: 3},
		{At: 18 * time.Second, For: 2 * time.Second, Kind: "copy", Node: 3},
	}}
}

// Clones of nodes come and go, and no running node is considered dead.
func TestCopiesOfMachines(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for s := range testproc.Seeds(t, 12) {
		for _, o := range []Options{cloned(s), replaced(s)} {
			if r := Run(o); r.Violation != "" {
				report(t, o, r)
			}
		}
	}
}

// booted returns a cluster whose nodes all lose power at once and return one by one, each with a
// new kernel. Some lose power again while they boot.
func booted(seed uint64) Options {
	o := shape(seed)
	o.Nodes, o.Voters, o.Targets, o.For, o.Pauses = 3+int(seed%3), 3, 2, 2*time.Minute, false
	r := rand.New(rand.NewPCG(seed, 3))
	for i := range o.Nodes {
		at, off := 10*time.Second, time.Duration(r.Int64N(int64(20*time.Second)))
		o.Faults = append(o.Faults, Fault{At: at, For: off, Kind: "power", Node: i})
		for r.IntN(2) == 0 {
			at += off + time.Duration(r.Int64N(int64(3*time.Second)))
			off = time.Duration(r.Int64N(int64(5 * time.Second)))
			o.Faults = append(o.Faults, Fault{At: at, For: off, Kind: "power", Node: i})
		}
	}
	return o
}

// TestMachinesBoot checks that all nodes become members again, however they lose power and boot.
func TestMachinesBoot(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	for s := range testproc.Seeds(t, 12) {
		o := booted(s)
		r := Run(o)
		if r.Violation != "" {
			report(t, o, r)
			return
		}
		if r.Members != o.Nodes || r.Admissions < o.Nodes {
			t.Fatalf("seed %d: %d of %d hold a lease in the end, after %d admissions\n%v\n%s", s, r.Members, o.Nodes,
				r.Admissions, r.Faults, strings.Join(r.Trace, "\n"))
		}
	}
}
