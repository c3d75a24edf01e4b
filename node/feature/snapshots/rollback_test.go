package snapshots

import (
	"context"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// skippingClock advances instead of sleeping.
type skippingClock struct{ *env.Manual }

func (c skippingClock) Sleep(_ context.Context, d time.Duration) error {
	c.Step(d)
	return nil
}

func TestRollbackNeedsTheSessionsOfEveryNodeWithALease(t *testing.T) {
	t.Parallel()
	const ttl = 4 * time.Second
	for name, c := range map[string]struct {
		renewals uint64 // one per second
		expires  time.Duration
		want     api.Code
	}{
		"online":               {2, time.Hour, ""},
		"dies after a renewal": {1, time.Second + ttl, ""},
		"restarts":             {1, time.Hour, api.CodeRefused},
	} {
		clock := skippingClock{env.NewManual(0)}
		var got api.Code
		if err := awaitReports(t.Context(), clock, ttl, func() map[string]lease.Seen {
			elapsed := clock.Now().Sub(0)
			return map[string]lease.Seen{"n1": {Left: c.expires - elapsed,
				Renewal: lease.Renewal{Seq: min(c.renewals, uint64(elapsed/time.Second))}}}
		}); err != nil {
			got = api.AsError(err).Code
		}
		if got != c.want {
			t.Errorf("%s: error code %q, want %q", name, got, c.want)
		}
	}
}
