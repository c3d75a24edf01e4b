// Package leader runs the tasks that only the Raft leader performs. The leader detects lost nodes,
// has them fenced, and reconciles voters, volumes and lockspaces with their desired state.
//
// A feature that needs work done on the leader adds a Task to the dependencies that New receives.
// Status reports the tasks that make no progress.
package leader

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Leader runs the leader's tasks whenever this node leads.
type Leader struct {
	Deps
	ctx        context.Context       // canceled when the control process stops
	stuckTasks status.FailureTracker // tasks that are slow or blocked
	health     health
	running    atomic.Pointer[runningTasks] // the tasks of the most recent term
	forced     atomic.Bool                  // that term is the first after a forced quorum

	mu struct {
		sync.Mutex
		why      map[string]string            // what each open fence is waiting for, by node
		draining map[string]cleanStopDeadline // the end of each stopping node's drain
		cutOff   map[string][]string          // see CutOffHosts
		// proving holds the nodes that were stopped cleanly, each with its deadline for proving
		// that.
		proving map[string]cleanStopDeadline
	}
}

// Deps holds the dependencies of a Leader.
type Deps struct {
	localnode.Base
	Raft  *raftlog.Node
	Table *lease.Table // what the members report with each renewal
	Rules detect.Config
	Votes Votes
	// Sight returns a node's state according to the quorum disk, or nil if there is no quorum disk.
	Sight func(node string, incarnation uint64) *api.QuorumDisk
	// CanFence reports whether this node is ready to execute a fence attempt.
	CanFence func() bool
	// Rebooted reports whether a node is requesting admission with a boot ID other than the given one.
	Rebooted func(node, bootID string) bool

	// Begin lists the functions that run at the start of each term, before any task except the
	// lease check.
	Begin []func(ctx context.Context)
	// Duties lists the leader tasks of other features.
	Duties []Task
	// Beside lists loops that run for as long as this node leads and do their own scheduling.
	Beside []func(ctx context.Context)
}

// Votes determines how many nodes may vote, and applies changes to the voters once their
// preconditions are met.
type Votes interface {
	Wanted() int // desired number of voters; 0 selects it automatically
	Pair() bool  // whether two voters are allowed because an arbiter breaks ties
	Status(leads bool) *api.Arbiter
	Change(ctx context.Context, c raftlog.Change) error
}

// New returns the Leader of a node. It does nothing until Run is called, and then acts whenever the
// node leads.
func New(ctx context.Context, n Deps) *Leader { return &Leader{Deps: n, ctx: ctx} }

// Run performs the leader's tasks whenever this node leads.
func (ld *Leader) Run(ctx context.Context) {
	for {
		l, next := ld.Raft.Leadership()
		if l.Self {
			lctx, cancel := context.WithCancel(ctx)
			done := make(chan struct{})
			go func() { defer close(done); ld.runAsLeader(lctx) }()
			select {
			case <-next:
			case <-ctx.Done():
			}
			cancel()
			<-done
		} else {
			select {
			case <-next:
			case <-ctx.Done():
			}
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// runAsLeader runs the leader's tasks for one period of leadership.
func (ld *Leader) runAsLeader(ctx context.Context) {
	// Until the barrier completes, the local state may lag behind acknowledged entries.
	var term uint64
	for {
		term = ld.Raft.Term()
		if ld.Raft.Barrier(ctx) == nil && ld.Raft.Term() == term {
			break
		}
		if ld.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return
		}
	}
	ld.Table.Lead()
	ld.noteForcedQuorum()
	defer ld.setCutOffHosts(nil)
	var kept sync.WaitGroup
	defer kept.Wait()
	kept.Go(func() { ld.checkLeases(ctx) })

	ld.resetHealth()
	for _, begin := range ld.Begin {
		begin(ctx)
	}
	ld.Log.Info("this node is now the leader", zap.Uint64("term", term))
	ld.Event("leader", "node "+ld.Self().Node+" is now the leader", nil)
	for _, loop := range ld.Beside {
		kept.Go(func() { loop(ctx) })
	}
	ld.startTasks(ctx, ld.tasks(ctx, term), &kept)
	<-ctx.Done()
}
