package volumes

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// resumeTimeout is how long resumeWithSurvivors waits for the remaining replicas to serve the
// volume. Earlier leases have to expire first.
const resumeTimeout = 8 * time.Second

// readReplicas calls read with a view that has only the leases and the storage state.
func (m *Admin) readReplicas(read func(p *status.View)) {
	p := status.View{Leases: m.Table.Leases()}
	m.Cluster().Read(func(view machines.View) {
		p.Storage = view.Storage.Shared()
		read(&p)
	})
}

func (m *Admin) replicaStatesOf(v *storage.Volume) (x status.ReplicaStates) {
	m.readReplicas(func(p *status.View) { x = status.ReplicaStatesOf(p, &v.Config) })
	return x
}

// resumeWithSurvivors makes the running replicas serve a volume again, on an operator's request.
// The operator gives up the dead replicas, and must name in givenUp any replica that cannot be
// opened. The typical case is a power failure of all nodes, after which the nodes that returned
// wait for one that did not. No running replica is overruled, because the replicas determine among
// themselves which has the newest data.
//
// resumeWithSurvivors returns the current record and a description of the outcome, which is "" if
// the replicas are still waiting.
func (m *Admin) resumeWithSurvivors(ctx context.Context, v *storage.Volume, node string,
	givenUp []string) (*storage.Volume, string, error) {
	p := m.replicaStatesOf(v)
	unnamed := slices.ContainsFunc(p.Unopened, func(n string) bool { return !slices.Contains(givenUp, n) })
	switch {
	case !slices.Contains(p.Waiting, node) || len(p.Able) > 0 || unnamed || v.Unproven():
		return v, "", nil
	case len(p.Silent) > 0:
		return v, "", mayStillServeError(v, p.Silent[0])
	case len(p.Waiting) == 1:
		return v, "", nil
	}

	nv, done := *v, "volume "+v.Name+" is available again, and no replica had to be discarded"
	if lost := slices.Concat(p.Dead, p.Unopened); len(lost) > 0 {
		primary := node
		if slices.Contains(p.Waiting, v.Config.Primary) {
			primary = v.Config.Primary
		}
		var err error
		nv, err = m.shrinkInSyncSet(ctx, v, replica.GiveUp(&v.Config, primary, func(n string) bool {
			return slices.Contains(lost, n)
		}))
		if err != nil {
			return v, "", err
		}
		done = fmt.Sprintf("volume %s continues with the replicas on %s; writes that reached only %s are lost",
			v.Name, strings.Join(p.Waiting, " and "), strings.Join(lost, " and "))
	}
	ctx, cancel := context.WithTimeout(ctx, resumeTimeout)
	defer cancel()
	if m.awaitVolume(ctx, v.Config.UUID, func(x *storage.Volume) bool {
		nv = x.Clone()
		return m.served(x.Config.UUID, x.Config.Primary)
	}) {
		return &nv, done, nil
	}
	return &nv, "", nil
}

func mayStillServeError(v *storage.Volume, node string) error {
	return api.Errorf(api.CodeRefused, storage.NextReset(node),
		"node %s has an in-sync replica and is not confirmed to be off, so it may still be serving volume %s", node, v.Name)
}

// IsolateReplica removes all other members from a volume's in-sync set, so that the replica on node can
// be force-promoted. It returns the current record.
//
// This is safe only if no node serves the volume or could start to serve it. Every other in-sync
// replica must therefore be dead, waiting or impossible to open. If that does not hold, or if node
// itself is out of sync, IsolateReplica changes nothing, because a replica that could take over has
// every acknowledged write. A restored volume that is still unproven is not served by any node, so
// it qualifies.
func (m *Admin) IsolateReplica(ctx context.Context, v *storage.Volume, node string) *storage.Volume {
	p := m.replicaStatesOf(v)
	stuck := len(p.Able) == 0 && len(p.Silent) == 0
	if !stuck && !v.Unproven() || len(v.Config.ISR) == 1 || !v.Config.InSync(node) {
		return v
	}
	if nv, err := m.shrinkInSyncSet(ctx, v, replica.Narrow(&v.Config, node, []string{node})); err == nil {
		return &nv
	}
	return v // VolumeForce will report the obstacle
}

// shrinkInSyncSet commits a configuration with fewer in-sync members.
func (m *Admin) shrinkInSyncSet(ctx context.Context, v *storage.Volume, n replica.Config) (storage.Volume, error) {
	res, err := m.Apply(ctx, storage.VolumeCAS{Request: uuid.NewString(), Epoch: v.Config.Epoch, Config: n, By: n.Primary})
	return httpapi.Value[storage.Volume](res, err)
}

// reportTimeout is how long a request waits for the replicas of an unserved volume to report their state.
const reportTimeout = 5 * time.Second

// awaitReplicaReport waits briefly until a node that has just started has tried to open its replica. It
// returns an error if that takes longer, unless the replica's metadata lists it as in sync.
func (m *Admin) awaitReplicaReport(ctx context.Context, v *storage.Volume, node string) error {
	wait, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	reported := m.awaitVolume(wait, v.Config.UUID, func(now *storage.Volume) bool {
		rec, _ := m.Record(node)
		all, r := now.Config.Members(), m.Table.Leases()[node].Report(v.Config.UUID)
		return !rec.Active() || len(all) == 1 || !slices.Contains(all, node) || r.Shut() || r != nil && r.Replica != nil
	})
	if reported {
		return nil
	}
	id := v.Config.UUID
	seen, err := m.replicasOn(ctx, node, map[string]bool{id: v.Store == ""})
	if known := seen[id].Config; err == nil && known.InSync(node) {
		return nil
	}
	return api.Errorf(api.CodeRefused, advice.Run("volume status %s", v.Name),
		"force-promote volume %s: %s has not opened its replica yet, which may be empty; wait, and repeat this command", v.Name, node)
}

// refuseStuck refuses a handover or a replica removal if the volume is not served because its
// in-sync replicas are waiting for each other or for unavailable replicas. The error explains how
// to recover.
func (m *Admin) refuseStuck(ctx context.Context, v *storage.Volume) error {
	if x := m.replicaStatesOf(v); !x.Stuck() {
		return nil
	}
	p := m.View(ctx)
	act, cmd := status.SuspendedAdvice(&p, &v.Config, v.Name)
	if act == "" {
		return nil // a node has become able to take over
	}
	return api.Errorf(api.CodeRefused, cmd,
		"volume %s is not available: its replicas are waiting for each other, "+
			"or for a replica that may have newer data. To recover: %s", v.Name, act)
}
