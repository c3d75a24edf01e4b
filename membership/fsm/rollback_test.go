package fsm_test

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

func TestRaise(t *testing.T) {
	t.Parallel()
	now := time.Date(2027, time.March, 1, 0, 0, 0, 0, time.UTC)
	first := fsm.Raise(40, now)
	// The first restored cluster made one change a second for an hour.
	if second := fsm.Raise(40, now.Add(time.Hour)); first < 1<<20 || second <= first+3600 {
		t.Errorf("two restores of one file continue at %d and %d", first, second)
	}
	if got := fsm.Raise(first+10, now); got < first+1<<20 {
		t.Errorf("a counter above the floor continues at %d", got)
	}
	if got := fsm.Raise(40, time.Unix(0, 0)); got < 1<<20 {
		t.Errorf("with a clock that is not set, a counter continues at %d", got)
	}
	if got := fsm.Raise(40, now.AddDate(500, 0, 0)); got > 1<<31 {
		t.Errorf("with a clock in the far future, a counter continues at %d, which leaves no room in 32 bits", got)
	}
}
