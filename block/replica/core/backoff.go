package core

import (
	"time"

	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/retry"
)

// This file spaces out the attempts of a resync that keeps failing, because each attempt loads the
// primary and keeps other replicas from their turn.

const (
	// FailingResync is the number of consecutive failed attempts from which a resync counts as failing.
	FailingResync = 3
	// maxResyncPause limits the pause between two attempts, which starts at one second and doubles.
	maxResyncPause = 30 * time.Second
)

// resyncFailures counts the attempts to resync a replica that have failed without progress.
type resyncFailures struct {
	count     int
	lastError string
	leastLeft int // leastLeft is the fewest dirty chunks that any attempt has left
}

// recordFailedResync records that the resync of p is being abandoned, and returns the pause before
// the next attempt (SAFETY §1.61).
func (m *Member) recordFailedResync(p *peer, why string) time.Duration {
	f, left := &p.failures, 0
	if d := m.resync.dirtyMaps[p.node]; d != nil {
		left = d.n
	}
	if f.count == 0 || left < f.leastLeft {
		*f = resyncFailures{leastLeft: left}
	}
	f.count, f.lastError = f.count+1, why
	if f.count < FailingResync || mutation.Off(mutation.ResyncBacksOff) {
		return 0
	}
	return retry.Delay(time.Second, maxResyncPause, f.count-FailingResync)
}

// reportedFailures returns PeerState.Failures and LastError. They no longer apply once the current
// attempt has come further than the failed ones.
func (m *Member) reportedFailures(p *peer) (count int, lastError string) {
	if m.format < FormatWithLatencies || m.term == nil || p.resync != nil && p.resync.work.n < p.failures.leastLeft {
		return 0, ""
	}
	return p.failures.count, p.failures.lastError
}
