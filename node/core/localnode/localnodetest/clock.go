package localnodetest

import (
	"context"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/env"
)

// SkippingClock advances by a second instead of sleeping, and then calls Tick.
type SkippingClock struct {
	*env.Manual
	Tick func()
}

// Sleep implements env.Clock.
func (c SkippingClock) Sleep(context.Context, time.Duration) error {
	c.Step(time.Second)
	c.Tick()
	return nil
}
