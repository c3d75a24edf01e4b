package replica

import (
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

const settlePoll = 5 * time.Millisecond

// CloseSettled is like Close, but leaves no extent to compare. It first waits until this replica and its secondaries
// know that the writes so far are committed. That takes a primary one round trip, a secondary at most one beacon
// interval, and never longer than the default lease, because a peer that is silent for longer has failed.
func (v *Volume) CloseSettled() error {
	var s core.Settling
	limit := core.Options{}.WithDefaults().TTL
	for end := v.o.Clock.Now().Add(limit); v.o.Clock.Now() < end; {
		settled := false
		v.event(func(now env.Boot) {
			settled = v.mu.m.Settle(&s, now)
			v.mu.closing = settled // a peer that stops too would otherwise cause another update of the metadata
		})
		if settled {
			return v.finishClose()
		}
		if v.o.Clock.Sleep(v.run, settlePoll) != nil {
			break
		}
	}
	return v.Close()
}
