package race

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// delayedRace returns the winner if a has outdated replicas, and b reaches the arbiter only after a time.
func delayedRace(bIsLate time.Duration) string {
	record := Record{Cluster: "c"}
	var racers [2]*Racer
	var seen [2]Seen
	for i, name := range names {
		racers[i] = New(Config{Cluster: "c", Me: name, Patience: time.Second}, State{})
		racers[i].Step(Seen{Now: now, Pair: true, Quorate: true})
		seen[i] = Seen{Pair: true, Leases: 2 * time.Second}
	}
	seen[0].Delay = 4 * time.Second
	for t := time.Duration(0); t < time.Minute && record.Alone == ""; t += 100 * time.Millisecond {
		for i, r := range racers {
			in := &seen[i]
			in.Now = now.Add(t)
			act := r.Step(*in)
			switch in.Answer = nil; {
			case act.Shut:
				in.Shut = in.Now
			case i == 1 && t < bIsLate:
			case act.Swap != nil && act.Swap.Old == record:
				record = act.Swap.New
			case act.Read:
				in.Answer = new(record)
			}
		}
	}
	return record.Alone
}

// TestCurrentDataWins checks that the outdated voter wins only if the other voter stays away.
func TestCurrentDataWins(t *testing.T) {
	t.Parallel()
	winner := delayedRace(4 * time.Second)
	if os.Getenv(testproc.MutationEnv) != "" {
		fmt.Println("the winner is", winner)
		return
	}
	if alone := delayedRace(time.Hour); winner != "b" || alone != "a" {
		t.Errorf("%q wins if b is late, and %q wins if b is dead", winner, alone)
	}
	t.Run("without the rule", func(t *testing.T) {
		out, err := testproc.Mutated(t)(string(mutation.RacePrefersCurrentData), "^TestCurrentDataWins$")
		if err != nil || !strings.Contains(string(out), "the winner is a") {
			t.Fatalf("the absence of %s is not detected: %v\n%s", mutation.RacePrefersCurrentData, err, out)
		}
	})
}
