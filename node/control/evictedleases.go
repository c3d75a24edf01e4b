package control

import (
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// evictedLeases tracks the restart leases of evicted nodes, so that a new locks worker does not
// wait for a lease that is over (SAFETY §5.16).
type evictedLeases struct {
	mu   sync.Mutex
	ends map[eviction]env.Boot
}

type eviction struct {
	node               string
	incarnation, epoch uint64
}

// hide removes the restart leases that no process can use from a copy of the members. An evicted
// node gets no new lease, so its last lease is counted from the first call that sees the eviction.
func (e *evictedLeases) hide(ms *members.State, now env.Boot, provedStop func(node string, incarnation uint64) bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	ends := map[eviction]env.Boot{}
	for _, r := range ms.Members {
		if r.Active() || r.Lease == 0 {
			continue
		}
		key := eviction{r.Name, r.Incarnation, r.EvictEpoch}
		end, seen := e.ends[key]
		if !seen {
			end = now.Add(r.Lease + r.Lease/20 + dlm.Grace) // clocks may run at different rates
		}
		ends[key] = end
		if now >= end || provedStop(r.Name, r.Incarnation) {
			r.Lease = 0
		}
	}
	e.ends = ends
}

// expiry returns a channel that receives when the first lease expires that was valid at since. It
// returns nil if there is no such lease.
func (e *evictedLeases) expiry(since, now env.Boot) <-chan time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	var first env.Boot
	for _, end := range e.ends {
		if end > since && (first == 0 || end < first) {
			first = end
		}
	}
	if first == 0 {
		return nil
	}
	return time.After(first.Sub(now))
}
