package volumes

import (
	"cmp"
	"context"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// This file keeps users from removing a replica that its volume may need (SAFETY §1.71).

// refuseNeeded waits briefly until the replica on node is known to be dispensable, and returns an error
// otherwise. A node that was just admitted has not yet reported the state of its replica.
func (m *Replicas) refuseNeeded(ctx context.Context, v *storage.Volume, node string) error {
	heard, cancel := context.WithTimeout(ctx, ReportTimeout)
	defer cancel()
	var spare bool
	var stuck error
	m.catalog.AwaitVolume(heard, v.Config.UUID, func(now *storage.Volume) bool {
		v, spare = now, m.isDispensable(now, node)
		if !spare && v.Config.InSync(node) {
			stuck = m.catalog.refuseStuck(ctx, v)
		}
		return spare || stuck != nil
	})
	if err := cmp.Or(ctx.Err(), stuck); err != nil || spare {
		return err
	}
	return m.neededError(v, node)
}

// removeDispensable removes a replica that refuseNeeded has accepted. It checks the replica again, because two
// concurrent requests could each rely on the replica that the other one removes.
func (m *Replicas) removeDispensable(ctx context.Context, v *storage.Volume, node, reason string) (fsm.Result, error) {
	return m.eraseDispensable(ctx, v, node, erasure.Replica(erasure.Requested, v, node, uuid.NewString(), reason))
}

// removeUnfinished removes a replica that the record lists as new, unless it has become in sync meanwhile. After
// a forced quorum, such a replica may have the only data.
func (m *Replicas) removeUnfinished(ctx context.Context, v *storage.Volume, node string) error {
	if err := m.refuseNeeded(ctx, v, node); err != nil {
		return err
	}
	order := erasure.Replica(erasure.Requested, v, node, uuid.NewString(), "it was unfinished, and a user has moved it")
	_, err := m.eraseDispensable(ctx, v, node, order.IfUnchanged())
	return err
}

// eraseDispensable commits the order for the replica on node if that replica is still dispensable.
func (m *Replicas) eraseDispensable(ctx context.Context, v *storage.Volume, node string, order erasure.Order) (fsm.Result, error) {
	unlock, err := m.removing.Lock(ctx)
	if err != nil {
		return fsm.Result{}, err
	}
	defer unlock()
	if now := m.Storage().Volumes[v.Config.UUID]; now != nil && !m.isDispensable(now, node) {
		// The reports may only be late. A leaving node repeats its request after an error with this code.
		return fsm.Result{}, api.Errorf(api.CodeTimeout, advice.Run("volume status %s", v.Name),
			"the replica on %s was not removed, because the state of volume %s has just changed; repeat the command", node, v.Name)
	}
	return m.Erase(ctx, order)
}

func (m *Replicas) neededError(v *storage.Volume, node string) error {
	next := advice.Run("volume status %s", v.Name)
	if status.HasLastSourceData(m.catalog.ReplicaInput(), v, node) {
		return api.Errorf(api.CodeRefused, "clusteradm status", "cannot remove the replica: the source of clone %s is not available, "+
			"and only the replica on %s has finished copying it. Bring the source back online, "+
			"or move the replica with %s; if %[2]s is permanently lost, run %[4]s",
			v.Name, node, advice.Run("volume replica replace %s %s", v.Name, node), advice.Run("node replace %s", node))
	}
	if v.Config.InSync(node) {
		return api.Errorf(api.CodeRefused, next, "cannot remove the replica: volume %s is not available, "+
			"and its replica on %s may have writes that the other replicas are missing", v.Name, node)
	}
	return api.Errorf(api.CodeRefused, next, "cannot remove the replica: no in-sync replica of volume %s is online and intact, "+
		"so the outdated replica on %s may have the newest data that remains. Recover or delete the volume; "+
		"if %[2]s is permanently lost, run %s", v.Name, node, advice.Run("node replace %s", node))
}

// isDispensable reports whether the replica on node may be removed.
func (m *Replicas) isDispensable(v *storage.Volume, node string) bool {
	p := m.catalog.ReplicaInput()
	hasReplica := v.State == storage.Ready && slices.Contains(v.Config.Members(), node)
	return p.Assess(v).MayRemove(node) && !(hasReplica && status.HasLastSourceData(p, v, node))
}
