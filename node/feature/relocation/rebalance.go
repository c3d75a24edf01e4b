package relocation

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
)

// plan returns the moves that a rebalance would make now.
func (r *relocator) plan(ctx context.Context) (api.Relocation, error) {
	p, _, err := r.current(ctx)
	if err != nil {
		return api.Relocation{}, err
	}
	plan := placement.NewCluster(&p.RelocationInput).Rebalance()
	var moves []byte
	for _, m := range plan.Moves {
		moves = fmt.Appendln(moves, m.UUID, m.Kind, m.From, m.To)
	}
	sum := sha256.Sum256(moves)
	plan.APIVersion, plan.Plan, plan.Moves = api.Version, fmt.Sprintf("%x", sum[:8]), append([]api.Move{}, plan.Moves...)
	return plan, nil
}

func (r *relocator) showPlan(ctx context.Context, _ api.Principal, _ api.None) (api.Relocation, error) {
	return r.plan(ctx)
}

func (r *relocator) showRebalance(ctx context.Context, _ api.Principal, _ api.None) (api.Relocation, error) {
	p, s, err := r.current(ctx)
	if err != nil {
		return api.Relocation{}, err
	}
	d := document(cmp.Or(s.rebalance.State, api.RelocationIdle), placement.NewCluster(&p.RelocationInput).Progress(s.rebalance.Moves))
	d.Plan = s.rebalance.Plan
	return d, nil
}

func (r *relocator) startRebalance(ctx context.Context, who api.Principal, q api.RebalanceStart) (api.Relocation, error) {
	plan, err := r.plan(ctx)
	if err != nil {
		return api.Relocation{}, err
	}
	started := false
	_, err = policy.Rebalancing.Update(ctx, r.Host, func(s *policy.Rebalance) error {
		switch running := s.State == api.RelocationRunning; {
		case running && q.Plan == s.Plan: // a repeated request
		case running:
			return api.Errorf(api.CodeConflict, "clusteradm cluster rebalance --status", "a rebalance is already running")
		case q.Plan != "" && q.Plan != plan.Plan:
			return api.Errorf(api.CodeConflict, "clusteradm cluster rebalance",
				"the rebalance was not started, because the cluster has changed since the plan was made")
		default:
			*s = policy.Rebalance{State: api.RelocationRunning, Plan: plan.Plan, Run: uuid.NewString(), Moves: plan.Moves}
			started = true
		}
		return nil
	})
	if err != nil {
		return api.Relocation{}, err
	}
	if started {
		r.Event("rebalance.started", fmt.Sprintf("a rebalance with %d moves has started", len(plan.Moves)),
			map[string]any{"plan": plan.Plan, "moves": len(plan.Moves)})
		if err := leader.ApproveMoves(ctx, r.Host, plan.Moves...); err != nil {
			return api.Relocation{}, err
		}
	}
	return r.showRebalance(ctx, who, api.None{})
}

func (r *relocator) stopRebalance(ctx context.Context, _ api.Principal, _ api.None) (api.Done, error) {
	stopped, err := r.endRebalance(ctx, "", api.RelocationStopped)
	if err != nil {
		return api.Done{}, err
	}
	text := "no rebalance is running"
	if stopped {
		text = "the rebalance is stopped; the moves that have already started will finish"
	}
	return api.Done{APIVersion: api.Version, Index: r.Cluster().Index(), Message: text}, nil
}

// endRebalance ends the running rebalance if it has the given plan or plan is empty. It reports
// whether it did.
func (r *relocator) endRebalance(ctx context.Context, plan string, state api.RelocationState) (ended bool, err error) {
	last, err := policy.Rebalancing.Update(ctx, r.Host, func(s *policy.Rebalance) error {
		if ended = s.State == api.RelocationRunning && (plan == "" || plan == s.Plan); ended {
			s.State, s.Moves = state, nil
		}
		return nil
	})
	if ended && err == nil {
		r.Event("rebalance.ended", "the rebalance is "+string(state), map[string]any{"plan": last.Plan, "state": state})
	}
	return ended, err
}
