package target

import (
	"fmt"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

func TestDepartures(t *testing.T) {
	t.Parallel()
	b := newBench(t, Options{NopInterval: 100 * time.Millisecond, NopTimeout: time.Hour}, lunOf(t, 0))
	expect := func(after string, silent bool) {
		t.Helper()
		testwait.Until(t, "the session ends", patience, func() bool { return len(b.srv.Sessions()) == 0 })
		if got := b.srv.Departures(); len(got) != 1 || got[0].Silent != silent {
			t.Fatalf("after %s: %+v", after, got)
		}
	}
	b.login(loginOpt{})
	conn := b.srv.list()[0].connections()[0]
	testwait.Until(t, "the silent connection is closed", patience, func() bool {
		conn.expirePing()
		return len(b.srv.Sessions()) == 0
	})
	expect("an unanswered ping", true)

	b.login(loginOpt{})
	b.srv.EndSessions(func(SessionInfo) bool { return true })
	expect("a reset by the target", true)

	if err := b.login(loginOpt{}).nc.Close(); err != nil {
		t.Fatal(err)
	}
	expect("a closed connection", false)
}

func TestLogoutsDisplaceNoSilentDeparture(t *testing.T) {
	t.Parallel()
	var s Server
	for i := range 2 * maxDepartures {
		s.departures.add(Departure{Initiator: fmt.Sprint(i), Time: time.Unix(int64(i), 0), Silent: i == 0})
	}
	if got := s.Departures(); len(got) != maxDepartures || got[0].Initiator != "0" || got[1].Initiator != fmt.Sprint(2*maxDepartures-1) {
		t.Errorf("%d departures, beginning with %+v", len(got), got[:2])
	}
}
