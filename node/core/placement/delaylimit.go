package placement

import (
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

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
	if d.last == 0 || now.Sub(d.last) > limit {
		d.first = now
	}
	d.last = now
	return now.Sub(d.first) < limit
}
