package relocation

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/node/core/drain"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
)

// evacuation returns the progress of the evacuation of the node in the request's path, or its plan
// if the node is not being evacuated.
func (r *relocator) evacuation(ctx context.Context, node string) (api.Relocation, error) {
	p, s, err := r.current(ctx)
	if err != nil {
		return api.Relocation{}, err
	}
	if p.Members.Members[node] == nil {
		return api.Relocation{}, nodeNotFound(node)
	}
	c := placement.NewCluster(&p.RelocationInput)
	d := document(api.RelocationIdle, append(c.Evacuate(node), c.LeftBehind(node)...))
	if e, started := s.evacuations[node]; started {
		moved := max(e.Size-d.Size, 0)
		d.State, d.Size, d.Copied = api.RelocationRunning, d.Size+moved, d.Copied+moved
		if unfinished(d.Moves) == 0 {
			d.State = api.RelocationFinished
		}
	}
	return d, nil
}

func (r *relocator) showEvacuation(ctx context.Context, _ api.Principal, req api.ByName) (api.Relocation, error) {
	return r.evacuation(ctx, req.Name)
}

func (r *relocator) startEvacuation(ctx context.Context, _ api.Principal, req api.ByName) (api.Relocation, error) {
	node := req.Name
	plan, err := r.evacuation(ctx, node)
	if err != nil {
		return api.Relocation{}, err
	}
	if plan.State != api.RelocationIdle {
		return plan, leader.ApproveMoves(ctx, r.Host, plan.Moves...)
	}
	if unfinished(plan.Moves) > 0 && !slices.ContainsFunc(plan.Moves, func(m api.Move) bool {
		return m.State == api.MovePending || m.State == api.MoveRunning || m.Kind == api.MovePrimary
	}) {
		return api.Relocation{}, api.Errorf(api.CodeRefused, advice.Run("node evacuate %s --dry-run", node),
			"evacuate node %s: none of its replicas can move; volume %s: %s", node, plan.Moves[0].Volume, plan.Moves[0].Reason)
	}
	if err := leader.ApproveMoves(ctx, r.Host, plan.Moves...); err != nil {
		return api.Relocation{}, err
	}
	if _, err := drain.Start(ctx, r.Host, node, r.Clock.Wall()); err != nil {
		return api.Relocation{}, err
	}
	_, err = policy.Evacuations.Update(ctx, r.Host, func(nodes *map[string]policy.Evacuation) error {
		if *nodes == nil {
			*nodes = map[string]policy.Evacuation{}
		}
		(*nodes)[node] = policy.Evacuation{Drain: drain.Nodes(r.Host)[node], Size: plan.Size}
		return nil
	})
	if err != nil {
		return api.Relocation{}, err
	}
	r.Event("node.evacuating", "node "+node+" is drained, and its replicas are moving to other nodes",
		map[string]any{"node": node})
	return r.evacuation(ctx, node)
}
