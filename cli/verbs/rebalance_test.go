package verbs

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
)

func TestRebalancePlanWarnsOfWaitingMoves(t *testing.T) {
	t.Parallel()
	moves := []api.Move{{Volume: "a"}, {Volume: "b", Reason: "initiator i must log in to t on n5 first"}}
	if got := waitingMovesWarning(moves); !strings.Contains(got, "warning: 1 of 2 moves") {
		t.Errorf("got %q, want a warning about one move", got)
	}
	if got := waitingMovesWarning(moves[:1]); got != "" {
		t.Errorf("got %q, want no warning", got)
	}
}
