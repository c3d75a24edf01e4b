package sim

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// coldStart returns a cluster with power fences in which all nodes lose power together. They boot
// within a second of each other, except that the last node takes up to 15 seconds longer.
func coldStart(seed uint64) Options {
	o := shape(seed % 99)
	o.Seed, o.ColdStart, o.Pauses, o.For = 2*seed+1, true, true, time.Minute // odd seeds have power fences
	for i := range o.Nodes {
		down := 5*time.Second + time.Duration((seed+uint64(i)*7)%10)*100*time.Millisecond
		if i == o.Nodes-1 {
			down += time.Duration(seed%4) * 5 * time.Second
		}
		o.Faults = append(o.Faults, Fault{At: 5 * time.Second, For: down, Kind: "power", Node: i})
	}
	return o
}

// TestColdStart checks that all nodes become members again, and that no fence agent runs.
func TestColdStart(t *testing.T) {
	testproc.Tier(t, testproc.Integration)
	simulate := func(seed uint64) {
		o := coldStart(seed)
		if r := Run(o); r.Violation != "" || r.Members != o.Nodes {
			t.Fatalf("seed %d: %d of %d nodes are members; %s", seed, r.Members, o.Nodes, r.Violation)
		}
	}
	simulate(1763) // the leader changes between two admissions, and the new one has a different wall clock
	for seed := range testproc.Seeds(t, 24) {
		simulate(seed)
	}
}
