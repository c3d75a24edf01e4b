package leader

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Task is a job that the leader runs periodically for as long as it leads. Tasks run concurrently
// with each other, and each runs one round at a time. So a task that blocks, for example on a slow
// log disk or an unresponsive arbiter, delays no other task.
type Task struct {
	Name  string // purpose of the task, for status and log messages
	Every time.Duration
	Limit time.Duration // timeout of one round; 0 if Run sets its own timeouts
	Run   func(ctx context.Context)
}

// duties returns the leader's tasks for one term. The context termCtx is canceled when the term ends.
// Checking the leases is not a Task, because that loop must never block (see judge).
func (ld *Leader) duties(termCtx context.Context, term uint64) []Task {
	const often = 50 * time.Millisecond
	ttl := ld.Config.Times().TTL
	var open drive.Leader
	var plan voterPlan
	var vols tending
	var kept keeper

	return append([]Task{
		{"evict lost nodes", often, 0, func(context.Context) { ld.evictLost(termCtx, term) }},
		{"fence evicted nodes", often, 5 * ttl, func(ctx context.Context) { ld.pursue(ctx, &open) }},
		{"update the voters", Seldom, 15 * time.Second, func(ctx context.Context) { ld.voters(ctx, &plan) }},
		{"place volumes", Seldom, 5 * ttl, func(ctx context.Context) { ld.tendVolumes(ctx, &vols) }},
		{"erase deleted volumes", Seldom, 5 * ttl, func(ctx context.Context) { ld.eraseDeleted(ctx, &kept) }},
		{"evict nodes that block a lockspace", Seldom, 5 * ttl,
			func(ctx context.Context) { ld.tendLockspaces(ctx, term) }},
	}, ld.Duties...)
}

// perform runs a task periodically until ctx is canceled.
func (ld *Leader) perform(ctx context.Context, d Task) {
	defer ld.hangs.Good(d.Name)
	again(ctx, d.Every, func() {
		began := ld.Clock.Now()
		first := ld.hangs.Bad(d.Name, "", began) // cleared when a round finishes in time
		rctx, cancel := ctx, context.CancelFunc(func() {})
		if d.Limit > 0 {
			rctx, cancel = context.WithTimeout(ctx, d.Limit)
		}
		d.Run(rctx)
		cancel()
		switch took := ld.Clock.Now().Sub(began); {
		case took < slowRound:
			ld.hangs.Good(d.Name)
		case first: // log once, not on every retry
			ld.Log.Warn("leader task is slow", zap.String("duty", d.Name), zap.Duration("took", took))
		}
	})
}

// judge periodically checks the leases and determines which nodes are lost. It sends no requests
// and writes nothing, so it is late only if the whole process is.
func (ld *Leader) judge(ctx context.Context) {
	again(ctx, ld.Rules.Tick, func() {
		if late := ld.Table.Tick(); late > 0 {
			ld.Log.Warn("leader process stalled; lease renewals missed during the stall will not cause evictions",
				zap.Duration("late", late))
		}
		ld.Table.Judge(ld.Self().Node, ld.Active())
	})
}

// again calls f at intervals of d until ctx is canceled.
func again(ctx context.Context, d time.Duration, f func()) {
	tick := time.NewTicker(d)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
		if ctx.Err() != nil { // both channels may have been ready
			return
		}
		f()
	}
}

const (
	// Seldom is the interval of tasks that are not urgent.
	Seldom = 500 * time.Millisecond
	// slowRound is the duration from which a round counts as slow. A round takes less unless
	// something unusual blocks it.
	slowRound = 500 * time.Millisecond
	// hangTime is how long a task may make no progress before status reports it.
	hangTime = 10 * time.Second
)

// Hanging returns the tasks that have made no progress for hangTime.
func (ld *Leader) Hanging() []status.Lasting { return ld.hangs.List(ld.Clock.Now(), hangTime) }
