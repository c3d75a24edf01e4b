package voters

import (
	"errors"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
)

func TestResponseCountsOnlyForItsOwnArbiter(t *testing.T) {
	var k arbiterCache
	check := func(when, state string, answered bool) {
		t.Helper()
		if got := k.status("new").State; got != state || k.answered("new") != answered {
			t.Errorf("%s: the state is %q and answered is %v, want %q and %v", when, got, k.answered("new"), state, answered)
		}
	}
	open, closed := race.Standing("c", "n1", 0, 2, true), race.Standing("c", "n1", 0, 2, false)

	check("before any request", api.ArbiterUnknown, false)
	k.note("new", closed, nil)
	check("after the new arbiter was closed", api.ArbiterClosed, true)
	k.note("old", open, nil)
	check("after a late response of the old arbiter", api.ArbiterUnknown, false)
	k.note("old", race.Record{}, errors.New("connection refused"))
	check("after a failure of the old arbiter", api.ArbiterUnknown, false)
	k.note("new", race.Record{}, errors.New("connection refused"))
	check("after a failure of the new arbiter", api.ArbiterSilent, false)
	k.note("new", open, nil)
	check("after the new arbiter was opened", api.ArbiterReady, true)
	k.forget()
	check("after a change of the leader", api.ArbiterUnknown, false)
}
