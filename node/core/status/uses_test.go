package status

import (
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestASilentHostRefusesARollback(t *testing.T) {
	t.Parallel()
	left := func(target string, second int64, silent bool) []ipc.Departure {
		return []ipc.Departure{{Target: target, Initiator: "host", Time: time.Unix(second, 0), Silent: silent}}
	}
	for name, c := range map[string]struct {
		n1, n2   []ipc.Departure
		sessions []api.Session
		unused   bool
		want     string
	}{
		"a logout":                       {n1: left("t", 1, false)},
		"a silence":                      {n1: left("t", 1, true), want: "without logging out"},
		"a silent host of another LUN":   {n1: left("t", 1, true), unused: true},
		"a silence at another target":    {n1: left("other", 1, true)},
		"a later logout on another node": {n1: left("t", 1, true), n2: left("t", 2, false)},
		"an earlier logout":              {n1: left("t", 2, true), n2: left("t", 1, false), want: "without logging out"},
		"another path":                   {n1: left("t", 1, true), sessions: []api.Session{{Target: "t", Initiator: "HOST"}}, want: "is logged in"},
	} {
		n1, n2 := lease.Seen{Left: time.Second}, lease.Seen{Left: time.Second}
		n1.Renewal.Reports.Add(ipc.DeparturesFeature, c.n1)
		n2.Renewal.Reports.Add(ipc.DeparturesFeature, c.n2)
		n2.Sessions = c.sessions
		host := &storage.HostPaths{Target: "t", LUNs: []int{1, 2}}
		if c.unused {
			host.LUNs = []int{2}
		}
		p := NodeInput{Leases: map[string]lease.Seen{"n1": n1, "n2": n2},
			Storage: &storage.State{Paths: map[string]map[string]*storage.HostPaths{"t": {"host": host}}}}
		got := p.WithSessions(storage.Uses{{Kind: storage.UsedByLUN, Name: "t/1", Target: "t"}}).Obstacles(storage.OpRollBack)
		if len(got) != min(len(c.want), 1) || len(got) == 1 && !strings.Contains(got[0].Why, c.want) {
			t.Errorf("%s: the obstacles are %+v, want %q", name, got, c.want)
		}
	}
}
