package services

import (
	"context"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
)

// setClock is a clock that stands at the time that a test has set.
type setClock struct {
	env.Real
	now env.Boot
}

func (c *setClock) Now() env.Boot { return c.now }

func TestAStopIsStuckOnlyWithoutProgress(t *testing.T) {
	t.Parallel()
	clock, l := &setClock{}, &reconcile.Local{Phase: service.Started}
	x := &work{l: l, progress: newStopProgress(clock, &l.Spec)}
	r := &runner{w: &worker{clock: clock}, log: zap.NewNop(), local: map[string]*reconcile.Local{"db": l}, busy: map[string]*work{"db": x}}
	ctx := context.WithValue(t.Context(), progressKey{}, x.progress)
	after := func(d time.Duration) service.Phase {
		clock.now = clock.now.Add(d)
		r.markHungStops([]reconcile.Step{{Name: "db", Do: reconcile.Stop}})
		return r.local["db"].Phase
	}
	for range 20 { // a database that keeps writing
		done := expectWait(ctx, 15*time.Minute)
		if phase := after(15 * time.Minute); phase != service.Started {
			t.Fatalf("a stop that makes progress is %s", phase)
		}
		done()
	}
	if phase := after(15 * time.Minute); phase != service.Stuck {
		t.Errorf("a stop that hangs in an unmount is %s", phase)
	}
}
