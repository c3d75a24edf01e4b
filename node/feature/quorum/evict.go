package quorum

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/fence/drive"
	"github.com/blockhouse-san/blockhouse/fence/manual"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// EvictRivals commits the evictions that must come first in a recovered Raft log. None of the nodes
// to be evicted gets a lease until then.
func (pa *Partitions) EvictRivals(ctx context.Context) {
	for ctx.Err() == nil {
		todo := pa.Standing.Get().Evict
		if len(todo) == 0 {
			return
		}
		err := pa.evictRival(ctx, todo[0])
		if err == nil {
			err = pa.Standing.Update(func(s *voters.QuorumState) { s.Evict = s.Evict[1:] })
		}
		if err != nil && ctx.Err() == nil {
			pa.Log.Warn("cannot evict a node after a tiebreak or forced quorum; retrying",
				zap.String("victim", todo[0].Node), zap.Error(err))
			_ = pa.Clock.Sleep(ctx, 50*time.Millisecond)
		}
	}
}

func (pa *Partitions) evictRival(ctx context.Context, v voters.PendingEviction) error {
	rec, known := pa.Record(v.Node)
	if !known {
		return nil
	}
	if rec.Active() {
		if _, err := pa.Lead.Evict(ctx, localnode.MemberOf(&rec), v.Reason); err != nil {
			return err
		}
	}
	if v.Operator == "" {
		return nil
	}
	var opens []fencing.Open
	pa.Cluster().Read(func(w machines.View) { opens = w.Fencing.OpenFences() })
	i := slices.IndexFunc(opens, func(o fencing.Open) bool { return o.Node == v.Node })
	if i < 0 {
		return nil // the node is already fenced
	}
	f, err := manual.Record(opens[i], v.Operator, v.Reason, pa.Clock.Wall())
	if err != nil {
		return err
	}
	pa.Cluster().Read(func(w machines.View) { f.Evidence.Pending = drive.Pending(w, v.Node) })
	_, err = pa.Apply(ctx, f)
	return err
}
