// Package leader does what only the node that leads does, for as long as it leads: it says
// who is lost, has them fenced, and keeps voters, volumes and lockspaces as they should be.
//
// Each of these is a Duty. A part that wants something done by the leader gives it one
// (Needs.Duties); status names those that get nowhere.
package leader

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/lease"
	"github.com/blockhouse-san/blockhouse/node/status"
)

// Leader does what only the node that leads does.
type Leader struct {
	Needs
	ctx    context.Context // ends with the control process
	hangs  status.Spells   // duties
	health health

	mu struct {
		sync.Mutex
		why      map[string]string    // what each open fence waits for, by node
		draining map[string]env.Boot  // nodes that are about to stop, since when
		proving  map[string]proofWait // nodes that were stopped in order, and until when they may prove it
	}
}

// Needs is what a leader works with.
type Needs struct {
	host.Base
	Raft  *raftlog.Node
	Table *lease.Table // what the members say with each renewal
	Rules detect.Config
	Votes Votes
	// Sight is what the quorum disk tells of a node, nil without one.
	Sight func(node string, incarnation uint64) *api.QuorumDisk
	// CanFence reports whether this node is ready to execute a fence attempt.
	CanFence func() bool

	// Begin is what a leadership begins with, before anything but the leases is judged.
	Begin []func(ctx context.Context)
	// Duties are those of other parts.
	Duties []Duty
	// Beside are loops that run for as long as this node leads, and have a pace of their own.
	Beside []func(ctx context.Context)
}

// Votes is who may vote, and what has to be so before that changes.
type Votes interface {
	Wanted() int // voters; 0: as many as are good
	Pair() bool  // two may vote: somebody decides between them
	Change(ctx context.Context, c raftlog.Change) error
}

// New makes the leader's part of a node. It acts from Run on, whenever the node leads.
func New(ctx context.Context, n Needs) *Leader { return &Leader{Needs: n, ctx: ctx} }

// Run does the leader's work whenever this node leads.
func (ld *Leader) Run(ctx context.Context) {
	for {
		l, next := ld.Raft.Leadership()
		if l.Self {
			lctx, cancel := context.WithCancel(ctx)
			done := make(chan struct{})
			go func() { defer close(done); ld.reign(lctx) }()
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

// reign is one leadership.
func (ld *Leader) reign(ctx context.Context) {
	// Until the barrier the state here may lag behind what was acknowledged.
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
	var kept sync.WaitGroup
	defer kept.Wait()
	kept.Go(func() { ld.judge(ctx) })

	ld.forgetIlls()
	for _, begin := range ld.Begin {
		begin(ctx)
	}
	ld.Log.Info("this node leads", zap.Uint64("term", term))
	ld.Event("leader", "node "+ld.Self().Node+" leads", nil)
	for _, loop := range ld.Beside {
		kept.Go(func() { loop(ctx) })
	}
	for _, d := range ld.duties(ctx, term) {
		kept.Go(func() { ld.perform(ctx, d) })
	}
	<-ctx.Done()
}
