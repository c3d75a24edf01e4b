package volumes

import (
	"context"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode/localnodetest"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

func TestWriteCacheNeedsCurrentSessions(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	host := []api.Session{{Initiator: "iqn.2026-01.test:host", Target: "iqn.2026-01.test:t"}}
	for name, c := range map[string]struct {
		before, after []api.Session // reported before and after the request
		stale         bool
		want          api.Code
	}{
		"just logged in":         {nil, host, false, api.CodeRefused},
		"just logged out":        {host, nil, false, ""},
		"unconfirmed leadership": {host, host, true, api.CodeNoQuorum},
	} {
		clock := &localnodetest.SkippingClock{Manual: env.NewManual(env.Boot(time.Hour))}
		h := localnodetest.Lead(t, t.TempDir(), clock)
		localnodetest.Populate(t, h.Raft)
		id := localnodetest.Volume(t, h.Raft, "n1")
		m := feature.Deps{Base: h.Base(), Table: lease.NewTable(detect.Default(2*time.Second), clock)}
		m.View = func(context.Context) status.View {
			if c.stale {
				return status.View{Storage: m.Storage(), Stale: true}
			}
			return status.View{Storage: m.Storage(), Leases: m.Table.Leases()}
		}
		next := lease.Renewal{Node: "n1", Incarnation: 1, Seq: 1, Sessions: c.before}
		clock.Tick = func() {
			m.Table.RecordRenewal(next, 1, nil)
			next.Seq, next.Sessions = next.Seq+1, c.after
		}
		m.Table.Lead()
		clock.Tick()

		var got api.Code
		if err := New(m).Editor.refuseLoggedIn(t.Context(), m.Storage().Volumes[id]); err != nil {
			got = api.AsError(err).Code
		}
		if got != c.want {
			t.Errorf("%s: error code %q, want %q", name, got, c.want)
		}
	}
}
