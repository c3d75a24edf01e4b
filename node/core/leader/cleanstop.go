package leader

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
)

// cleanStopTime is how long a node that is stopping cleanly has to prove that it no longer uses any
// cluster resource. After that it is fenced like any other evicted node. Without this delay, an
// agent would reset a node that is shutting down, and target-level fencing would record the stop as
// a failure.
const cleanStopTime = 5 * time.Second

// stoppedReason is the eviction reason for a node that has reported its own stop. It is stored in
// the cluster state, where leaders of all releases compare it, so it must not change.
const stoppedReason = "it was stopped in order"

// cleanStopDeadline is the deadline for one incarnation of a node to finish a step of a clean stop.
type cleanStopDeadline struct {
	incarnation uint64
	end         env.Boot
}

// EvictStopped ends the membership of the node incarnation v, which is stopping cleanly. Like
// Evict, it opens a fence.
func (ld *Leader) EvictStopped(ctx context.Context, v detect.Member) (fsm.Result, error) {
	ld.mu.Lock()
	if ld.mu.proving == nil {
		ld.mu.proving = map[string]cleanStopDeadline{}
	}
	ld.mu.proving[v.Node] = cleanStopDeadline{v.Incarnation, ld.Clock.Now().Add(cleanStopTime)}
	ld.mu.Unlock()

	res, err := ld.evict(ctx, v, stoppedReason)
	if err == nil {
		ld.Log.Info("node shut down cleanly", zap.String("peer", v.Node), zap.Uint64("incarnation", v.Incarnation),
			zap.Uint64("index", res.Index))
		ld.Event("node.stopped", fmt.Sprintf("node %s was shut down cleanly", v.Node),
			map[string]any{"node": v.Node, "incarnation": v.Incarnation, "index": res.Index})
	}
	return res, err
}

// isStoppingCleanly reports whether a node is still within the cleanStopTime that EvictStopped gave
// it.
func (ld *Leader) isStoppingCleanly(node string, incarnation uint64) bool {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	wait, ok := ld.mu.proving[node]
	if ok && (wait.incarnation != incarnation || ld.Clock.Now() >= wait.end) {
		delete(ld.mu.proving, node)
		ok = false
	}
	return ok
}

// awaitsCleanStop reports whether a fence must wait for its node to prove a clean stop. A new
// leader does not know when the wait began, so it counts from its election.
func (ld *Leader) awaitsCleanStop(o *fencing.Open) bool {
	return ld.isStoppingCleanly(o.Node, o.Incarnation) || o.Reason == stoppedReason && ld.Table.TimeAsLeader() < cleanStopTime
}
