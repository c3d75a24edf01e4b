package leader

import (
	"context"
	"slices"
	"sync"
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

// tasks returns the leader's tasks for one term. The context termCtx is canceled when the term
// ends. Checking the leases is not a Task, because that loop must never block (see checkLeases).
func (ld *Leader) tasks(termCtx context.Context, term uint64) []Task {
	const often = 50 * time.Millisecond
	ttl := ld.Config.Times().TTL
	var open drive.Leader
	var plan voterPlan
	var vols volumeMaintenance
	var kept purgePlanner
	var links linkWatch

	return append([]Task{
		{"evict lost nodes", often, 0, func(context.Context) { ld.evictLost(termCtx, term) }},
		{"fence evicted nodes", often, 5 * ttl, func(ctx context.Context) { ld.advanceFences(ctx, &open) }},
		{"update the voters", SlowInterval, 15 * time.Second, func(ctx context.Context) { ld.updateVoters(ctx, &plan) }},
		{"place volumes", SlowInterval, 5 * ttl, func(ctx context.Context) { ld.maintainVolumes(ctx, &vols) }},
		{"erase deleted volumes", SlowInterval, 5 * ttl, func(ctx context.Context) { ld.eraseDeleted(ctx, &kept) }},
		{"evict nodes that block a lockspace", SlowInterval, 5 * ttl,
			func(ctx context.Context) { ld.evictLockspaceBlockers(ctx, term) }},
		{"evict nodes whose DLM link is dead", SlowInterval, 5 * ttl,
			func(ctx context.Context) { ld.evictUnlinked(ctx, term, &links) }},
		{"evict nodes that do not apply the Raft log", SlowInterval, 5 * ttl, func(ctx context.Context) { ld.evictStalled(ctx, term) }},
	}, ld.Duties...)
}

// runningTasks holds the tasks of one term.
type runningTasks struct {
	ended <-chan struct{} // closed when the term ends
	// wake has one channel for each task. A task receives from it only between two rounds.
	wake []chan struct{}
}

// startTasks starts the tasks of one term, which end when ctx is canceled.
func (ld *Leader) startTasks(ctx context.Context, tasks []Task, wg *sync.WaitGroup) {
	running := &runningTasks{ended: ctx.Done()}
	for _, d := range tasks {
		wake := make(chan struct{})
		running.wake = append(running.wake, wake)
		wg.Go(func() { ld.runTask(ctx, d, wake) })
	}
	ld.running.Store(running)
}

// RunTasks makes every task perform a whole round now, instead of at its next interval. It reports
// whether they all have, which requires that this node leads.
func (ld *Leader) RunTasks(ctx context.Context) bool {
	running := ld.running.Load()
	if running == nil {
		return false
	}
	// A task receives the second signal when it has finished the round that the first one started.
	for _, wake := range slices.Repeat(running.wake, 2) {
		select {
		case wake <- struct{}{}:
		case <-running.ended:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// runTask runs a task periodically, and whenever it receives from wake, until ctx is canceled.
func (ld *Leader) runTask(ctx context.Context, d Task, wake <-chan struct{}) {
	defer ld.stuckTasks.Clear(d.Name)
	runEvery(ctx, d.Every, wake, func() {
		began := ld.Clock.Now()
		first := ld.stuckTasks.Fail(d.Name, "", began) // cleared when a round finishes in time
		rctx, cancel := ctx, context.CancelFunc(func() {})
		if d.Limit > 0 {
			rctx, cancel = context.WithTimeout(ctx, d.Limit)
		}
		d.Run(rctx)
		cancel()
		switch took := ld.Clock.Now().Sub(began); {
		case took < slowRound:
			ld.stuckTasks.Clear(d.Name)
		case first: // log once, not on every retry
			ld.Log.Warn("leader task is slow", zap.String("duty", d.Name), zap.Duration("took", took))
		}
	})
}

// checkLeases periodically checks the leases and determines which nodes are lost. It sends no
// requests and writes nothing, so it is late only if the whole process is.
func (ld *Leader) checkLeases(ctx context.Context) {
	runEvery(ctx, ld.Rules.Tick, nil, func() {
		if late := ld.Table.Tick(); late > 0 {
			ld.Log.Warn("leader process stalled; lease renewals missed during the stall will not cause evictions",
				zap.Duration("late", late))
		}
		ld.Table.CheckLeases(ld.Self().Node, ld.Active())
	})
}

// runEvery calls f at intervals of d, and whenever it receives from wake, until ctx is canceled.
func runEvery(ctx context.Context, d time.Duration, wake <-chan struct{}, f func()) {
	tick := time.NewTicker(d)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-wake:
		case <-ctx.Done():
		}
		if ctx.Err() != nil { // both channels may have been ready
			return
		}
		f()
	}
}

const (
	// SlowInterval is the interval of tasks that are not urgent.
	SlowInterval = 500 * time.Millisecond
	// slowRound is the duration from which a round counts as slow. A round takes less unless
	// something unusual blocks it.
	slowRound = 500 * time.Millisecond
	// stuckAfter is how long a task may make no progress before status reports it.
	stuckAfter = 10 * time.Second
)

// StuckTasks returns the tasks that have made no progress for stuckAfter.
func (ld *Leader) StuckTasks() []status.Failure {
	return ld.stuckTasks.List(ld.Clock.Now(), stuckAfter)
}
