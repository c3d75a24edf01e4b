package leader

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// silenceMargin is added to T_orphan, because the clocks of two nodes may run at slightly different
// rates, and a worker checks its clock only every few milliseconds.
const silenceMargin = time.Second

// advanceFences advances each open fence by one step. Only the leader calls it, and its decisions
// take effect only when they are committed.
func (ld *Leader) advanceFences(ctx context.Context, l *drive.Leader) {
	t := ld.Config.Times()
	lease := ld.LongestLease()
	seen := drive.Seen{Leader: ld.Self().Node, NoPause: ld.Config.Fence.AssumeNoPause, TTL: lease, Lease: t.TTL,
		Silence: lease + t.TOrphan + silenceMargin,
		Alive: func(node string, inc uint64, boot string) bool {
			left, renewed := ld.Table.Left(detect.Member{Node: node, Incarnation: inc, BootID: boot})
			return renewed && left > 0
		},
		Rebooted: ld.Rebooted, Now: ld.Clock.Now(), Wall: ld.Clock.Wall()}
	var todo []drive.Decision
	ld.Cluster().Read(func(v machines.View) { todo = l.Step(v, seen) })
	why := map[string]string{}
	for _, d := range todo {
		why[d.Open.Node] = d.Act.Why
		if d.New {
			ld.Log.Info("fencing in progress", zap.String("victim", d.Open.Node), zap.Uint64("epoch", d.Open.Epoch),
				zap.String("waits_for", d.Act.Why))
			if d.Err != nil {
				ld.Log.Error("cannot use the fence methods of a node", zap.String("victim", d.Open.Node), zap.Error(d.Err))
			}
		}
		if (d.Act.Start != nil || d.Act.Close != nil) && ld.awaitsCleanStop(&d.Open) {
			why[d.Open.Node] = "the node's own confirmation that it has shut down cleanly"
			continue
		}
		if d.Act.Start != nil && d.Act.Start.Executor == seen.Leader && !ld.CanFence() {
			why[d.Open.Node] = "a lease for " + seen.Leader + ", which will run the fence agent"
			continue
		}
		if d.Act.Start != nil && ld.demotesFirst(ctx, d.Open.Node) {
			why[d.Open.Node] = "the arbiter, so that " + seen.Leader + " keeps its quorum without the node"
			continue
		}
		if err := ld.applyFenceAction(ctx, d.Open, d.Act); err != nil && ctx.Err() == nil {
			ld.Log.Warn("cannot record the next fencing step", zap.String("victim", d.Open.Node), zap.Error(err))
		}
	}
	ld.mu.Lock()
	ld.mu.why = why
	ld.mu.Unlock()
}

// demotesFirst takes the vote from a victim that is one of two voters, and reports whether its fence
// device has to wait for the next round. Otherwise the device would take the quorum away, which
// cancels the agent and loses its result. If the vote cannot be taken, the device acts anyway.
func (ld *Leader) demotesFirst(ctx context.Context, victim string) bool {
	voters := ld.Raft.Configuration().Voters()
	if len(voters) != 2 || !slices.Contains(voters, victim) || victim == ld.Self().Node {
		return false
	}
	a := ld.Votes.Status(true)
	switch {
	case a == nil:
		return false
	case a.State == api.ArbiterUnknown: // a new leader has not asked yet
		return ld.Table.TimeAsLeader() < 2*ld.Config.Times().TTL
	}
	return a.IsReady() &&
		ld.changeVoter(ctx, raftlog.Change{Op: raftlog.OpDemote, ID: victim, Why: "a fence device is about to act on the node"})
}

func (ld *Leader) applyFenceAction(ctx context.Context, o fencing.Open, act drive.Act) error {
	ctx, cancel := context.WithTimeout(ctx, ld.Config.Times().TTL)
	defer cancel()
	switch {
	case act.Start != nil:
		_, err := ld.Apply(ctx, *act.Start)
		if err == nil {
			ld.Event("fence.start", fmt.Sprintf("fencing %s with device %s from node %s", o.Node, act.Start.Device,
				act.Start.Executor),
				map[string]any{"node": o.Node, "epoch": o.Epoch, "executor": act.Start.Executor})
		}
		return err
	case act.End != nil:
		_, err := ld.Apply(ctx, *act.End)
		return err
	case act.Close != nil:
		_, err := ld.Apply(ctx, *act.Close)
		if errors.Is(err, fsm.ErrNoOpenFence) {
			return nil // an operator has already confirmed the fence
		}
		if err == nil {
			ev := act.Close.Evidence
			ld.Log.Warn("node fenced", zap.String("victim", o.Node), zap.Uint64("epoch", o.Epoch),
				zap.String("method", string(ev.Method)), zap.Strings("acks", ev.Acks), zap.Strings("pending", ev.Pending),
				zap.Duration("after", act.Close.Now.Sub(o.Since)))
		}
		return err
	}
	return nil
}

// FenceWaits returns what each open fence is waiting for, by node.
func (ld *Leader) FenceWaits() map[string]string {
	ld.mu.Lock()
	defer ld.mu.Unlock()
	return maps.Clone(ld.mu.why)
}
