package sim

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// TestHalves simulates an operator who wrongly declares nodes lost. In the resulting split brain,
// no host gets responses from both partitions for long, neither partition discards writes
// automatically, and all nodes follow the partition that the operator chooses.
func TestHalves(t *testing.T) {
	seen := map[string]int{}
	n, chosen := 0, 0
	for s := range testproc.Seeds(t, 60) {
		n++
		r := Halves(s)
		if r.Violation != "" {
			t.Fatalf("seed %d: %s\n%s", s, r.Violation, strings.Join(r.Trace, "\n"))
		}
		for k, v := range r.Seen {
			seen[k] += v
		}
		chosen += strings.Count(strings.Join(r.Trace, "\n"), "force on") - 1
	}
	t.Logf("PROOF %d seeds: in %d a person had to choose; no violation of", n, chosen)
	for _, name := range []string{partitionsAgree, operatorDiscards, suspendsOnSplitBrain, chosenPartitionWins} {
		t.Logf("PROOF %10d cases of %s", seen[name], name)
		if seen[name] == 0 {
			t.Errorf("no case was seen of: %s", name)
		}
	}
	if chosen < n/10 || chosen == n {
		t.Errorf("%d of %d seeds had a split brain", chosen, n)
	}
}
