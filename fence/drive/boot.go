package drive

import (
	"cmp"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// bootLeases is the longest time for which a fence attempt waits for a booting node, in leases.
const bootLeases = 10

// awaitsBoot returns why the next attempt of a fence must wait for its victim to be admitted, or ""
// if it need not. The admission of a rebooted node completes the fence without a power cycle
// (SAFETY §3.24). The wait is limited, because the admission may never succeed.
func (l *Leader) awaitsBoot(o *fencing.Open, nodes []members.Record, history []fencing.Record, s Seen) string {
	limit := bootLeases * cmp.Or(s.Lease, s.TTL)
	var why string
	switch {
	case mutation.Off(mutation.AdmissionComesFirst):
		return ""
	case s.Rebooted != nil && s.Rebooted(o.Node, o.BootID):
		why = "the admission of " + o.Node + ", which has rebooted"
	case isColdStart(o, nodes, history, limit, s):
		why = o.Node + " to boot, because the other nodes have only just booted"
	default:
		return ""
	}
	since, waiting := l.booting[o.Epoch]
	if !waiting {
		since, l.booting[o.Epoch] = s.Now, s.Now
	}
	if s.Now.Sub(since) >= limit {
		return ""
	}
	return why
}

// isColdStart reports whether all members that hold a lease have booted since shortly before the
// eviction, and the victim has not. Until the first attempt, every admission after the eviction counts, because the
// wall clocks of two leaders may differ widely after a boot. The wall clock only delays a fence here, and never
// completes one.
func isColdStart(o *fencing.Open, nodes []members.Record, history []fencing.Record, within time.Duration, s Seen) bool {
	booted := map[string]bool{}
	for _, h := range history {
		isRecent := o.Attempts == 0 && h.Index > o.Index || o.Since.Sub(h.At).Abs() < within
		if h.Event == fencing.EventAdmit && isRecent && fencing.BootedAnew(h.Text) {
			booted[h.Node] = true
		}
	}
	for _, r := range nodes {
		if r.Active() && !booted[r.Name] && s.Alive(r.Name, r.Incarnation, r.BootID) {
			return false
		}
	}
	return len(booted) > 0 && !booted[o.Node]
}
