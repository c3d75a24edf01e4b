package placement

import (
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// delay is a series of repeated requests. The zero value has no request yet.
type delay struct {
	started     bool
	first, last env.Boot
}

// extend records a request, and returns the age of its series. A pause that is longer than maxPause
// starts a new series.
func (d *delay) extend(now env.Boot, maxPause time.Duration) time.Duration {
	if !d.started || now.Sub(d.last) > maxPause {
		d.started, d.first = true, now
	}
	d.last = now
	return now.Sub(d.first)
}

// DelayLimit ends the delay of requests that a replica repeats until they are admitted. The zero value is ready
// for use, and a DelayLimit is safe for concurrent use.
type DelayLimit struct {
	mu sync.Mutex
	delay
}

// Delays records a request, and reports whether the present series of requests is younger than limit.
func (d *DelayLimit) Delays(now env.Boot, limit time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.extend(now, limit) < limit
}
