package leader

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// pendingLockspaceStops returns the nodes that must stop a lockspace and have not reported doing
// so. It maps each node name to one key per pending stop. A lockspace is skipped while
// UnexpiredLockHolder returns a node for it, because no node can report its stop during that time.
// It is also skipped while no running node can be waiting for it, because an eviction would help no node.
func (ld *Leader) pendingLockspaceStops() map[string][]string {
	out, leases := map[string][]string{}, ld.Table.Leases()
	ld.Cluster().Read(func(v machines.View) {
		for _, sp := range v.Locks.State().Spaces {
			if sp.Started != 0 || !isAwaited(v, sp) || ld.UnexpiredLockHolder(v, sp) != "" {
				continue
			}
			_, own := lockspace.OwnName(sp.Name)
			for n, x := range sp.Nodes {
				// A node that is away under a restart lease is evicted when that lease expires. An
				// earlier eviction would gain nothing, because the lockspace waits for the lease.
				rec, _ := v.Members.Get(n)
				last, renewed := leases[n]
				restarting := own && rec.Lease > 0 && (!renewed || last.Stay)
				if x.Stopped < sp.Seq && !restarting {
					out[n] = append(out[n], fmt.Sprintf("%s %s %d", n, sp.Name, sp.Seq))
				}
			}
		}
	})
	return out
}

// isAwaited reports whether a member has stopped a lockspace for its latest change, or a former member is
// running. A former member can neither unmount nor rejoin until the change has started (SAFETY §5.4, §5.9).
func isAwaited(v machines.View, sp *lockspace.Space) bool {
	for _, x := range sp.Nodes {
		if x.Stopped >= sp.Seq {
			return true
		}
	}
	return slices.ContainsFunc(sp.Gone, func(g lockspace.Gone) bool {
		rec, known := v.Members.Get(g.Node)
		return known && rec.Active()
	})
}

// evictLockspaceBlockers evicts the nodes that do not stop a lockspace in time. It evicts only in
// the term in which it waited for them.
func (ld *Leader) evictLockspaceBlockers(ctx context.Context, term uint64) {
	stopTime := ipc.LocksWorkerTime(ld.Config.Times().TTL)
	late := ld.Table.Overdue(slices.Concat(slices.Collect(maps.Values(ld.pendingLockspaceStops()))...), stopTime)
	if len(late) == 0 || ld.awaitsSurvivors() {
		return
	}

	// The nodes' reports may be in a stalled Raft log and not yet applied here, so catch up first.
	err := ld.Raft.VerifyTerm(ctx, term)
	if err == nil {
		err = ld.Raft.Barrier(ctx)
	}
	if err != nil {
		ld.Log.Debug("cannot confirm leadership before evicting nodes that block a lockspace", zap.Error(err))
		return
	}

	for n, waits := range ld.pendingLockspaceStops() {
		rec, known := ld.Record(n)
		if !known || !rec.Active() || !slices.ContainsFunc(waits, func(w string) bool { return slices.Contains(late, w) }) {
			continue
		}
		why := fmt.Sprintf("the node did not stop a lockspace for a membership change within %v, "+
			"which blocks the other members", stopTime)
		if _, err := ld.Evict(ctx, localnode.MemberOf(&rec), why); err != nil && ctx.Err() == nil {
			ld.Log.Warn("cannot evict a node", zap.String("victim", n), zap.Error(err))
		}
	}
}
