package services

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/resource"
	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// A node that shuts down waits for a stop without a limit of its own. Each action of the stop has a timeout, but a
// system call such as an unmount can block indefinitely. The runner therefore reports such a stop as stuck.

// stopProgress has the time by which a stop must begin its next action or end.
type stopProgress struct {
	clock env.Clock
	// slack covers the steps that do not run under the supervisor, of which a detach is the longest.
	slack    time.Duration
	deadline atomic.Int64 // an env.Boot
}

// progressKey is the key of a *stopProgress in the context of a work.
type progressKey struct{}

func newStopProgress(clock env.Clock, spec *service.Spec) *stopProgress {
	p := &stopProgress{clock: clock, slack: max(attachTime, resource.LongestStop(spec)) + detachTime}
	p.expect(0)
	return p
}

func (p *stopProgress) expect(wait time.Duration) {
	p.deadline.Store(int64(p.clock.Now().Add(wait + p.slack)))
}

// expectWait announces a wait of the work that ctx belongs to, if any. The caller calls done afterward.
func expectWait(ctx context.Context, limit time.Duration) (done func()) {
	p, followed := ctx.Value(progressKey{}).(*stopProgress)
	if !followed {
		return func() {}
	}
	p.expect(limit)
	return func() { p.expect(0) }
}

// Await implements resource.Holder.
func (h loggingSupervisor) Await(ctx context.Context, server string, limit time.Duration) (supervisor.Result, error) {
	defer expectWait(ctx, limit)()
	return h.Holder.Await(ctx, server, limit)
}

// Quit implements resource.Holder.
func (h loggingSupervisor) Quit(ctx context.Context, server string, limit time.Duration) (supervisor.Result, error) {
	defer expectWait(ctx, limit)()
	return h.Holder.Quit(ctx, server, limit)
}

// markHungStops marks a service as stuck if it must stop and its work has missed its deadline. That work may also be
// a start or an edit that the stop waits for. The work continues, and its result replaces the mark.
func (r *runner) markHungStops(steps []reconcile.Step) {
	for _, s := range steps {
		name, x := s.Name, r.busy[s.Name]
		if x == nil || s.Do != reconcile.Stop {
			continue
		}
		if !x.stopDue { // a start may have been silent for long
			x.stopDue = true
			old := x.progress.deadline.Load() // if the work changes it meanwhile, that is progress too
			x.progress.deadline.CompareAndSwap(old, max(old, int64(r.w.clock.Now().Add(x.progress.slack))))
		}
		if r.local[name].Phase == service.Stuck || r.w.clock.Now() <= env.Boot(x.progress.deadline.Load()) {
			continue
		}
		r.log.Warn("the stop of a service hangs", zap.String("service", name))
		r.setLocal(name, x.l.Left(&service.Failure{During: service.Stuck,
			Why: fmt.Sprintf("the stop has made no progress for %v", x.progress.slack)}))
	}
}
