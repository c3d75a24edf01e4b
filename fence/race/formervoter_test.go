package race

import (
	"testing"
	"time"
)

// stepsToWin is more than the number of steps that an undisturbed tiebreak takes.
const stepsToWin = 10

// wins runs a node that has lost the other voter, and reports whether it wins a tiebreak. The arbiter
// has the record first for the given number of steps, and the record later from then on.
func wins(me string, met bool, first Record, steps int, later Record) bool {
	r := New(Config{Cluster: "c", Me: me}, State{})
	r.Step(Seen{Now: now, Pair: true, Quorate: met})
	in, record := Seen{Pair: true}, first
	for i := range steps + stepsToWin {
		if i == steps {
			record = later
		}
		in.Now = now.Add(time.Duration(i))
		act := r.Step(in)
		switch in.Answer = nil; {
		case act.Shut:
			in.Shut = in.Now
		case act.Swap != nil && act.Swap.Old == record && i >= steps: // earlier claims are lost
			record = act.Swap.New
		case act.Read:
			in.Answer = new(record)
		}
	}
	return r.State().Phase == Won
}

func pairOf(a, b string) Record { return Standing("c", a, 0, 2, true).ForPair(a, b) }

// TestFormerVoterCannotWin replaces n1 by n10 at every step of a tiebreak of n1, which has missed
// the change of the voters. Only the names in the record keep n1 from winning.
func TestFormerVoterCannotWin(t *testing.T) {
	t.Parallel()
	for _, first := range []Record{pairOf("n1", "n2"), Standing("c", "n2", 0, 3, true), Standing("c", "n2", 0, 1, true)} {
		for steps := range stepsToWin {
			if wins("n1", true, first, steps, pairOf("n10", "n2")) {
				t.Errorf("n1 wins after %d steps with the record %#v", steps, first)
			}
			if !wins("n1", true, first, steps, Standing("c", "n2", 0, 2, true)) {
				t.Errorf("n1 also loses without the names, after %d steps with the record %#v", steps, first)
			}
		}
	}
}

// TestNamedVotersCanWin adds the names to the record at every step of a tiebreak, as an upgrade does.
// Each voter must still win, except after a cold start.
func TestNamedVotersCanWin(t *testing.T) {
	t.Parallel()
	if ab, ba := pairOf("a", "b"), pairOf("b", "a"); ab != ba || ab.Sole() != "" {
		t.Errorf("the two leaders of a pair write %#v and %#v", ab, ba)
	}
	for _, me := range names {
		for steps := range stepsToWin {
			for _, met := range []bool{true, false} {
				if got := wins(me, met, Standing("c", me, 0, 2, true), steps, pairOf("a", "b")); got != met {
					t.Errorf("%s (has met the other voter: %t), names added at step %d: wins is %t", me, met, steps, got)
				}
			}
		}
	}
}
