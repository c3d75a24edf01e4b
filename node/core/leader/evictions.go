package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/membership/detect"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// evictLost evicts the members whose lease has expired. It first verifies that this node still
// leads in the same term, because a leader that was deposed and reelected has not seen the leases
// that another leader granted in between.
func (ld *Leader) evictLost(ctx context.Context, term uint64) {
	lost, active, me := ld.Table.Lost(), ld.Active(), ld.Self().Node
	// Skip this node: its renewals use the same kind of stream, and other nodes will notice if they
	// fail. Also skip the nodes that were evicted since the leases were checked.
	lost = slices.DeleteFunc(lost, func(l detect.Lost) bool { return l.Node == me || !slices.Contains(active, l.Member) })
	lost = slices.DeleteFunc(lost, ld.rejoining)
	if ld.yieldToFirstNetwork() { // even if the transfer has failed, the fault is not with the members that have one address
		lost = slices.DeleteFunc(lost, func(l detect.Lost) bool { rec, _ := ld.Record(l.Node); return rec.Addresses.Alt == "" })
	}
	if voters := ld.Raft.Configuration().Voters(); ld.Table.LeaderIsolated(me, lost, voters) {
		if ld.Rules.MayHandOn(ld.Table.TimeAsLeader()) {
			ld.TransferLeadership("", "Raft replication works, but too few lease renewals reach the leader in time, "+
				"so the leader's network is probably at fault")
		}
		return
	}
	for _, l := range lost {
		words := ld.Table.ProbeResults(l.Node)
		v := ld.Rules.Judge(l, me, len(active), words, ld.Raft.Configuration().Voters(), ld.Table.TimeAsLeader())
		if v.Yield != "" {
			ld.TransferLeadership(v.Yield,
				fmt.Sprintf("the lease renewals of %s do not reach the leader although the node is up (%s), "+
					"so the leader's network is probably at fault", l.Node, detect.Words(words)))
			return
		}
		if !v.Evict {
			continue
		}
		if len(words) > 0 {
			l.Reason += "; " + detect.Words(words)
		}
		if t := status.QuorumDiskText(ld.Sight(l.Node, l.Incarnation), l.For); t != "" {
			l.Reason += "; " + t
		}
		if err := ld.evictSilent(ctx, term, l); err != nil && ctx.Err() == nil {
			ld.Log.Warn("cannot evict a node", zap.String("victim", l.Node), zap.Error(err))
		}
	}
}

// evictSilent evicts a member whose lease has expired. The member is granted no new lease from the
// final check of its lease until the outcome of the eviction is known.
func (ld *Leader) evictSilent(ctx context.Context, term uint64, l detect.Lost) error {
	vctx, cancel := context.WithTimeout(ctx, ld.Config.Times().TTL)
	defer cancel()
	if !mutation.Off(mutation.EvictVerifiesLeader) {
		if err := ld.Raft.VerifyTerm(vctx, term); err != nil {
			return err
		}
	}
	if !ld.Table.BeginEviction(l.Member) {
		return nil // the member has renewed in the meantime
	}

	_, err := ld.Evict(vctx, l.Member, l.Reason)
	// After a barrier, an entry either has been applied or never will be. If leadership ends first,
	// EndEviction is unnecessary, because the next term resets the table.
	for errors.Is(err, raftlog.ErrInDoubt) && ld.Raft.Barrier(ctx) != nil {
		if ld.Clock.Sleep(ctx, 20*time.Millisecond) != nil {
			return err
		}
	}
	ld.Table.EndEviction(l.Member)
	return err
}

// TransferLeadership transfers leadership to the voter named by to, or to any suitable voter if to is "". It
// does not use the context of the current term, because a successful transfer ends that term.
func (ld *Leader) TransferLeadership(to, why string) {
	ctx, cancel := context.WithTimeout(ld.ctx, ld.Config.Times().TTL)
	defer cancel()
	if err := ld.Raft.LeadershipTransfer(ctx, to); err != nil {
		ld.Log.Warn("cannot transfer leadership", zap.String("to", to), zap.String("why", why), zap.Error(err))
		return
	}
	ld.Log.Warn("leadership transferred", zap.String("to", to), zap.String("why", why))
	ld.Event("leader", "leadership transferred to "+cmp.Or(to, "another voter")+": "+why, map[string]any{"node": to})
}

// Evict ends the membership of the node incarnation v.
func (ld *Leader) Evict(ctx context.Context, v detect.Member, reason string) (fsm.Result, error) {
	res, err := ld.evict(ctx, v, reason)
	if err == nil {
		ld.Log.Warn("node evicted", zap.String("victim", v.Node), zap.Uint64("incarnation", v.Incarnation),
			zap.String("reason", reason), zap.Uint64("index", res.Index))
		ld.Event("node.lost", fmt.Sprintf("node %s is lost: %s", v.Node, reason),
			map[string]any{"node": v.Node, "incarnation": v.Incarnation, "index": res.Index})
	}
	return res, err
}

func (ld *Leader) evict(ctx context.Context, v detect.Member, reason string) (fsm.Result, error) {
	res, err := ld.Apply(ctx, members.Evict{Now: ld.Clock.Wall(), Node: v.Node, Incarnation: v.Incarnation, BootID: v.BootID,
		Reason: reason, By: ld.Self().Node})
	if err == nil {
		ld.Table.Evicted(v)
	}
	return res, err
}

// Fenced closes the open fence of a node, if there is one.
func (ld *Leader) Fenced(ctx context.Context, node string, ev fencing.Evidence) error {
	var epoch uint64
	ld.Cluster().Read(func(v machines.View) {
		for _, o := range v.Fencing.OpenFences() {
			if o.Node == node {
				epoch = o.Epoch
			}
		}
	})
	if epoch == 0 {
		return nil
	}
	return ld.FencedIn(ctx, node, epoch, ev)
}

// FencedIn closes the fence that was opened by the node's eviction in the given epoch. It never
// closes another fence of the node.
func (ld *Leader) FencedIn(ctx context.Context, node string, epoch uint64, ev fencing.Evidence) error {
	ld.Cluster().Read(func(v machines.View) { ev.Pending = drive.Pending(v, node) })
	_, err := ld.Apply(ctx, fencing.Fenced{Now: ld.Clock.Wall(), Node: node, Epoch: epoch, Evidence: ev})
	return err
}

// TargetsCanFence reports whether a node has no shared data on foreign disks, and no initiator name that another
// machine uses. Otherwise its fence needs a fence method or an operator, and stops all lockspaces until then.
func TargetsCanFence(v machines.View, node string) bool {
	rec, _ := v.Members.Get(node)
	foreign, _ := v.Settings.Get(fencing.BeyondKey(node))
	return len(v.Members.State().Revocable(&rec)) == len(rec.OtherInitiators) && fencing.Beyond(foreign.Value, rec.Incarnation) == ""
}
