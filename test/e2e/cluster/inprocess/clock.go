package inprocess

import (
	"context"
	"sync"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// clock is the machine's clock plus the time that the test has skipped. Unlike env.Manual it keeps
// running, because Raft and the workers use the machine's time.
type clock struct {
	mu       sync.Mutex
	skipped  time.Duration
	wrong    time.Duration // the error of the time of day
	advanced chan struct{} // closed and replaced when skipped grows
}

func newClock(skipped time.Duration) *clock {
	return &clock{skipped: skipped, advanced: make(chan struct{})}
}

// Now implements env.Clock.
func (c *clock) Now() env.Boot {
	now, _ := c.read()
	return now
}

// read returns the time, and a channel that is closed when the clock next skips.
func (c *clock) read() (env.Boot, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return env.Real{}.Now().Add(c.skipped), c.advanced
}

// Wall implements env.Clock.
func (c *clock) Wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return env.Real{}.Wall().Add(c.skipped + c.wrong)
}

// Sleep implements env.Clock. Skipped time counts toward d.
func (c *clock) Sleep(ctx context.Context, d time.Duration) error {
	for end := c.Now().Add(d); ctx.Err() == nil; {
		now, advanced := c.read()
		if now >= end {
			return nil
		}
		select {
		case <-time.After(end.Sub(now)):
		case <-advanced:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func (c *clock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.skipped += d
	close(c.advanced)
	c.advanced = make(chan struct{})
}

func (c *clock) ahead() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.skipped
}

func (c *clock) setError(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wrong = d
}
