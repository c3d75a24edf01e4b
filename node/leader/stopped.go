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

// proofTime is how long a node that is being stopped in order has to prove that nothing is left
// on it, before it is fenced like any other node that was evicted. An agent would reset a machine
// that is shutting down, and a target-level fence would record the stop as a failure.
const proofTime = 5 * time.Second

// stoppedReason is the reason of the eviction of a node that has reported its own stop.
const stoppedReason = "it was stopped in order"

// proofWait is the time until which one incarnation of a node may prove its orderly stop.
type proofWait struct {
	incarnation uint64
	end         env.Boot
}

// EvictStopped ends the membership of a node that is being stopped in order, in the incarnation
// of v. Its fence is open as after Evict.
func (ld *Leader) EvictStopped(ctx context.Context, v detect.Member) (fsm.Result, error) {
	ld.mu.Lock()
	if ld.mu.proving == nil {
		ld.mu.proving = map[string]proofWait{}
	}
	ld.mu.proving[v.Node] = proofWait{v.Incarnation, ld.Clock.Now().Add(proofTime)}
	ld.mu.Unlock()

	res, err := ld.evict(ctx, v, stoppedReason)
	if err == nil {
		ld.Log.Info("stopped in order", zap.String("peer", v.Node), zap.Uint64("incarnation", v.Incarnation),
			zap.Uint64("index", res.Index))
		ld.Event("node.stopped", fmt.Sprintf("node %s was stopped in order", v.Node),
			map[string]any{"node": v.Node, "incarnation": v.Incarnation, "index": res.Index})
	}
	return res, err
}

// proves tells whether a node has the time of EvictStopped.
func (ld *Leader) proves(node string, incarnation uint64) bool {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	wait, ok := ld.mu.proving[node]
	if ok && (wait.incarnation != incarnation || ld.Clock.Now() >= wait.end) {
		delete(ld.mu.proving, node)
		ok = false
	}
	return ok
}

// awaitsProof reports whether a fence must wait for its node to prove an orderly stop. A new leader
// does not know when the time for the proof began, so it counts from its election.
func (ld *Leader) awaitsProof(o *fencing.Open) bool {
	return ld.proves(o.Node, o.Incarnation) || o.Reason == stoppedReason && ld.Table.Led() < proofTime
}
