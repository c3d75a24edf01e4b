package fencing

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// leased is a fake node whose lease expires at a given time. It implements only the methods below.
type leased struct {
	localnode.Host
	end env.Boot
	wg  *sync.WaitGroup
}

func (l leased) LeaseLeft() time.Duration { return l.end.Sub(env.Real{}.Now()) }
func (l leased) Go(f func())              { l.wg.Go(f) }

// A fence attempt is canceled when the executor's lease expires, and before the deadline at which
// the leader abandons the attempt.
func TestUnderLease(t *testing.T) {
	t.Parallel()
	const long = time.Hour
	for _, c := range []struct {
		lease, end time.Duration
		why        string
	}{{100 * time.Millisecond, long, "lease"}, {long, 100 * time.Millisecond, "deadline"}, {-time.Second, long, "lease"}} {
		var wg sync.WaitGroup
		now := env.Real{}.Now()
		f := &Fencer{Base: localnode.Base{Host: leased{end: now.Add(c.lease), wg: &wg}, Clock: env.Real{}}}
		ctx, cancel := f.underLease(t.Context(), now.Add(c.end))
		select {
		case <-ctx.Done():
		case <-time.After(30 * time.Second):
			t.Errorf("%s: it goes on", c.why)
		}
		if err := context.Cause(ctx); err == nil || !strings.Contains(err.Error(), c.why) {
			t.Errorf("ended by %v, want the %s", err, c.why)
		}
		cancel()
		wg.Wait()
	}
}
