package lease

import (
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

func TestAwaitSessionsOfEveryNodeWithALease(t *testing.T) {
	t.Parallel()
	const ttl = 4 * time.Second
	for name, c := range map[string]struct {
		renewals []uint64 // sequence numbers, one per second, or 0 for none; the first precedes the request
		extended time.Duration
		worker   string
		want     api.Code
	}{
		"online":                      {[]uint64{7, 8, 9}, 0, "serving", ""},
		"dies after a renewal":        {[]uint64{7, 8}, 0, "serving", ""},
		"returns from a crash":        {[]uint64{7, 1, 2, 3, 4, 5, 6, 7}, 0, "down", api.CodeRefused},
		"opens a new stream":          {[]uint64{7, 1, 2}, 0, "serving", ""},
		"finds the new leader late":   {[]uint64{0, 0, 1, 2}, 0, "serving", ""},
		"restarts":                    {[]uint64{7, 8}, time.Minute, "serving", api.CodeRefused},
		"restarts as the old leader":  {[]uint64{0}, time.Minute, "serving", api.CodeRefused},
		"has not adopted its worker":  {[]uint64{1, 2, 3}, time.Minute, "down", api.CodeRefused},
		"has no worker report yet":    {[]uint64{1, 2, 3}, time.Minute, "starting", api.CodeRefused},
		"returns from a long restart": {[]uint64{7, 0, 0, 0, 0, 0, 1, 2}, time.Minute, "serving", ""},
	} {
		clock := &localnodetest.SkippingClock{Manual: env.NewManual(0)}
		table := NewTable(detect.Config{TTL: ttl}, clock)
		table.Lead()
		clock.Tick = func() {
			if len(c.renewals) == 0 {
				return
			}
			if seq := c.renewals[0]; seq != 0 {
				table.RecordRenewal(Renewal{Node: "n1", Incarnation: 1, Seq: seq,
					Workers: map[string]api.Worker{string(ipc.Storage): {State: c.worker}}}, 1, nil)
			}
			c.renewals = c.renewals[1:]
		}
		clock.Tick()
		nodes := func() []members.Record {
			return []members.Record{
				{Name: "n1", Incarnation: 1, Status: members.Member, Roles: members.Roles{Storage: true}, Lease: c.extended},
				{Name: "no-storage", Incarnation: 1, Status: members.Member, Lease: time.Minute},
			}
		}
		var got api.Code
		if err := table.AwaitSessions(t.Context(), "roll back", nodes); err != nil {
			got = api.AsError(err).Code
		}
		if got != c.want || len(c.renewals) > 0 {
			t.Errorf("%s: error code %q, want %q; renewals not awaited: %v", name, got, c.want, c.renewals)
		}
	}
}
