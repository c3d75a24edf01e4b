package leader

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
)

// voterPlan records since when each node has held its lease without interruption.
type voterPlan struct {
	since map[string]env.Boot
}

// updateVoters moves the Raft configuration one step closer to the current membership.
func (ld *Leader) updateVoters(ctx context.Context, plan *voterPlan) {
	if plan.since == nil {
		plan.since = map[string]env.Boot{}
	}
	now := ld.Clock.Now()
	in := raftlog.VoterInput{Config: ld.Raft.Configuration(), Health: map[string]raftlog.Health{},
		Leader: ld.Self().Node, Index: ld.Cluster().Index(),
		// A node that has held its lease for a further lease period is not flapping.
		Policy: raftlog.VoterPolicy{Stabilise: ld.Config.Times().TTL, MaxVoters: ld.Votes.Wanted(), Pair: ld.Votes.Pair()}}
	ld.Cluster().Read(func(v machines.View) {
		in.Members, in.Zones = v.Members.State().List(), map[string]string{}
		for node, labels := range policy.LabelsIn(v) {
			in.Zones[node] = labels[api.LabelZone]
		}
	})
	me, _ := ld.Record(in.Leader)
	resigns := me.Roles.Witness || me.Status == members.Leaving
	for _, r := range in.Members {
		applied, alive := ld.Table.Applied(localnode.MemberOf(&r))
		if !alive {
			delete(plan.since, r.Name)
			continue
		}
		if _, ok := plan.since[r.Name]; !ok || r.Lease > 0 { // an extended lease outlives its control process
			plan.since[r.Name] = now
		}
		plan.since[r.Name] = max(plan.since[r.Name], ld.Table.MayVote(r.Name))
		in.Health[r.Name] = raftlog.Health{Alive: true, Stable: now.Sub(plan.since[r.Name]), Applied: applied,
			Unfit: resigns && ld.unfit(r.Name, r.Incarnation)}
	}
	steps := raftlog.PlanVoters(in)
	if len(steps) == 0 {
		return
	}
	// Apply one step, and let the next round see the result. The exception is a pair of new voters,
	// which are added back to back, because losing one node between the two steps would lose the
	// quorum.
	if ld.changeVoter(ctx, steps[0]) && len(steps) > 1 && steps[0].Op == raftlog.OpAddVoter && steps[1].Op == raftlog.OpAddVoter {
		ld.changeVoter(ctx, steps[1])
	}
}

func (ld *Leader) changeVoter(ctx context.Context, c raftlog.Change) bool {
	cctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if err := ld.Votes.Change(cctx, c); err != nil {
		if ctx.Err() == nil {
			ld.Log.Warn("cannot change the Raft voters", zap.String("op", string(c.Op)), zap.String("peer", c.ID),
				zap.Error(err))
		}
		return false
	}
	ld.Log.Info("Raft voters changed", zap.String("op", string(c.Op)), zap.String("peer", c.ID),
		zap.String("why", c.Why))
	ld.Event("voters", fmt.Sprintf("%s %s: %s", c.Op, c.ID, c.Why), map[string]any{"node": c.ID})
	return true
}
