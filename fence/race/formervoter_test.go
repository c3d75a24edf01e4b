package race

import (
	"testing"
	"time"
)

// stepsToWin is more than the number of steps that an undisturbed tiebreak takes.
const stepsToWin = 10

// wins runs a node with the number 1 that has lost the other voter, and reports whether it wins a
// tiebreak. The arbiter has the record first for the given number of steps, and the record later from then on.
func wins(me string, met bool, first Record, steps int, later Record) bool {
	r := New(Config{Cluster: "c", Me: me}, State{})
	r.Step(Seen{Now: now, Pair: true, Quorate: met})
	in, record := Seen{Pair: true, Number: 1}, first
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

// TestReplacedMachineCannotWin gives the name n1 to another machine at every step of a tiebreak of the
// old n1. The new machine is one of two voters, is the only voter, or has won a tiebreak itself.
func TestReplacedMachineCannotWin(t *testing.T) {
	t.Parallel()
	first := pairOf(Voter("n1", 1), Voter("n2", 2))
	for number, want := range map[int]bool{4: false, 1: true, 0: true} {
		n1 := Voter("n1", number)
		pair := pairOf(n1, Voter("n2", 2))
		for steps := range stepsToWin {
			for _, later := range []Record{pair, Standing("c", n1, 0, 1, true), pair.Claim(n1)} {
				if later.Incarnation > 0 && steps == 0 {
					continue // no node enters a tiebreak that is already decided
				}
				if got := wins("n1", true, first, steps, later); got != want {
					t.Errorf("the record becomes %#v after %d steps: wins is %t", later, steps, got)
				}
			}
		}
	}
}

// TestClaimKeepsTheFormOfTheRecord checks that no node number appears before the leader has written one.
func TestClaimKeepsTheFormOfTheRecord(t *testing.T) {
	t.Parallel()
	me := Voter("n1", 1)
	for alone, want := range map[string]string{"": "n1", "n1": "n1", "n1,n2": "n1", "n1#1": me, "n1#1,n2#2": me} {
		if got := (Record{Alone: alone}).Claim(me); got.Alone != want || got.Sole() != "n1" || !got.NamesOnly("n1") {
			t.Errorf("the claim of %q is %#v, want %q", alone, got, want)
		}
	}
}
