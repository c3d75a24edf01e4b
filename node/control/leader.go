package control

import (
	"context"
	"errors"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
)

// recordNewCluster records the first member of a new cluster exactly once, even if that node
// crashed between creating the Raft log and this step.
func (m *member) recordNewCluster(ctx context.Context) error {
	id := m.identity()
	if !id.Founding {
		return nil
	}
	_, err := m.raft.Apply(ctx, members.Bootstrap{Cluster: id.Cluster, UUID: id.UUID, Node: m.d.newNode(id)})
	if err != nil && !errors.Is(err, fsm.ErrExists) {
		return err
	}
	// A new cluster starts with the newest format.
	if _, err := m.raft.Apply(ctx, settings.Activate{Format: machines.Format}); err != nil {
		return err
	}
	if err := policy.InitNewCluster(ctx, m.base, id.FoundingReplicas); err != nil {
		return err
	}
	return m.id.Amend(func(id *identity.Identity) bool {
		id.Founding, id.FoundingReplicas = false, 0
		return true
	})
}

// onBecomeLeader runs first whenever this node becomes the leader.
func (m *member) onBecomeLeader(ctx context.Context) {
	m.partitions.EvictRivals(ctx)
	if err := m.recordNewCluster(ctx); err != nil && ctx.Err() == nil {
		m.log.Error("cannot record the new cluster in the Raft log", zap.Error(err))
	}
}
