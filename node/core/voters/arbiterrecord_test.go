package voters

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/fence/race"
)

func TestUnsettledPairKeepsOnlyARecordThatTheLeaderCanWin(t *testing.T) {
	open, closed := race.Standing("c", "n1", 4, 2, true), race.Standing("c", "n1", 4, 2, false)
	open.Serial = 7
	pair := goal{Record: closed, keepFor: "n1"}
	for _, rec := range []race.Record{open, race.Standing("c", "n1", 4, 1, false)} {
		if next, change := pair.after(rec); change {
			t.Errorf("an unsettled pair replaces %q with %q", rec, next)
		}
	}
	if next, _ := (goal{Record: closed}).after(open); !next.Closed {
		t.Errorf("the goal %q leaves the record %q", closed, next)
	}
	for _, rec := range []race.Record{{}, closed, race.Standing("c", "n1", 3, 2, true), race.Standing("c", "n2", 4, 1, false)} {
		if next, _ := pair.after(rec); !next.Closed || next.Incarnation != 4 {
			t.Errorf("an unsettled pair turns %q into %q, want %q", rec, next, closed)
		}
	}
}
