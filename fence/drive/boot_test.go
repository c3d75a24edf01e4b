package drive

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

func TestAttemptWaitsForABootingNode(t *testing.T) {
	const lease = 2 * time.Second
	evicted := time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)
	nodes := []members.Record{{Name: "n1", Status: members.Member}, {Name: "n2", Status: members.Member}}
	for name, c := range map[string]struct {
		booted   []string
		ago      time.Duration
		index    uint64 // of the admissions; the eviction has index 5
		attempts int
		rebooted bool
		waits    bool
	}{
		"an ordinary failure":              {},
		"the victim requests admission":    {rebooted: true, waits: true},
		"a cold start":                     {booted: []string{"n1", "n2"}, waits: true},
		"long after a cold start":          {booted: []string{"n1", "n2"}, ago: time.Minute},
		"the next leader has a slow clock": {booted: []string{"n1", "n2"}, ago: time.Minute, index: 6, waits: true},
		"reboots during a failing fence":   {booted: []string{"n1", "n2"}, ago: -time.Hour, index: 6, attempts: 1},
		"one other node has rebooted":      {booted: []string{"n1"}},
		"the victim fails after booting":   {booted: []string{"n1", "n2", "n3"}},
	} {
		var history []fencing.Record
		for _, node := range c.booted {
			history = append(history, fencing.Record{Event: fencing.EventAdmit, Node: node, At: evicted.Add(-c.ago),
				Index: c.index, Text: fencing.GoneText("a", "b")})
		}
		l, o := Leader{booting: map[uint64]env.Boot{}}, &fencing.Open{Node: "n3", Since: evicted, Index: 5, Attempts: c.attempts}
		s := Seen{Lease: lease, Now: env.Boot(time.Hour), Alive: func(string, uint64, string) bool { return true },
			Rebooted: func(string, string) bool { return c.rebooted }}
		if why := l.awaitsBoot(o, nodes, history, s); (why != "") != c.waits {
			t.Errorf("%s: the attempt waits for %q", name, why)
		}
		s.Now = s.Now.Add(bootLeases * lease)
		if why := l.awaitsBoot(o, nodes, history, s); why != "" {
			t.Errorf("%s: after the limit, the attempt still waits for %q", name, why)
		}
	}
}
