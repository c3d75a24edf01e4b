package volumerecovery

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// resumeTimeout is how long resumeWithSurvivors waits for the remaining replicas to serve the
// volume. Earlier leases have to expire first.
const resumeTimeout = 8 * time.Second

func (m *Recovery) volumeForce(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeForce) (api.Done, error) {
	switch {
	case q.Node == "":
		return api.Done{}, api.Errorf(api.CodeUsage, advice.Run("volume status %s", v.Name),
			"force-promote: node is missing; specify the node whose replica to promote")
	case q.Confirm != v.Name:
		return api.Done{}, api.Errorf(api.CodeRefused, recovery.Command(v.Name, q.Node),
			"force-promote: confirm by typing the name of the volume; "+
				"writes that the replica on %s is missing will be lost permanently to this volume", q.Node)
	case q.Operator == "":
		return api.Done{}, api.Errorf(api.CodeUsage, "", "force-promote: operator is missing; the cluster records who requested this")
	case q.Reason == "":
		q.Reason = "no other replica will return"
	}
	overruled := m.isOverruled(ctx, v, q.Node)
	asSeen := q.Epoch == 0 || q.Epoch == v.Config.Epoch // otherwise VolumeForce below refuses the request
	var approved *storage.Volume                        // the record that has passed the checks
	if asSeen {
		found, err := m.recordUnrecorded(ctx, v, q.Node)
		if err != nil {
			return api.Done{}, err
		}
		if found != nil { // the recorded replicas belong to another history, so they cannot be compared with it
			approved, asSeen = found, false
		}
	}
	if asSeen {
		if err := m.awaitReplicaReport(ctx, v, q.Node); err != nil {
			return api.Done{}, err
		}
		if spare := m.setAsideInsteadOf(ctx, v, q.Node); spare != "" && !overruled {
			return m.exchange(ctx, who, api.Named[api.VolumeRecover]{Name: v.Name, Body: api.VolumeRecover{From: spare, Force: q.Force}})
		}
		giveUp := strings.FieldsFunc(q.GiveUp, func(c rune) bool { return c == ',' || c == ' ' })
		if err := m.catalog.Assess(v).MayContinue(q.Node, giveUp); err != nil {
			return api.Done{}, err
		}
		nv, done, err := m.resumeWithSurvivors(ctx, v, q.Node, giveUp)
		if err != nil {
			return api.Done{}, err
		}
		if done != "" {
			m.Log.Warn("replicas discarded by force-promote", zap.String("volume", v.Name),
				zap.Strings("left", nv.Config.ISR), zap.String("operator", q.Operator), zap.String("reason", q.Reason))
			m.Event("volume.forced", done+" (requested by "+q.Operator+": "+q.Reason+")",
				map[string]any{"volume": v.Name, "node": q.Node, "operator": q.Operator, "index": nv.Changed})
			return api.Done{APIVersion: api.Version, Index: nv.Changed, Message: done}, nil
		}
		if err := m.catalog.Assess(nv).MayPromote(q.Node, giveUp); err != nil {
			return api.Done{}, err
		}
		approved = nv
	}
	// The lineage describes the replica as it is before its isolation, which lets it begin a new epoch.
	c := storage.VolumeForce{Request: uuid.NewString(), UUID: v.Config.UUID, Epoch: q.Epoch, Node: q.Node, Complete: overruled,
		Lineage: m.forcedLineage(ctx, v, q.Node, false), Operator: q.Operator, Reason: q.Reason, Now: m.Clock.Wall()}
	res, err := m.promote(ctx, approved, &c, q.Force)
	if err != nil {
		return api.Done{}, err
	}
	m.Log.Warn("replica force-promoted", zap.String("volume", v.Name), zap.String("copy", q.Node),
		zap.String("operator", q.Operator), zap.String("reason", q.Reason))
	m.Event("volume.forced", fmt.Sprintf("the replica of volume %s on %s was force-promoted by %s: %s", v.Name, q.Node,
		q.Operator, q.Reason),
		map[string]any{"volume": v.Name, "node": q.Node, "operator": q.Operator, "index": res.Index})
	return httpapi.Done(res, nil,
		fmt.Sprintf("the replica on %s is now the authoritative replica of volume %s; "+
			"any writes that it was missing are lost, except in replicas that are set aside when they return%s%s",
			q.Node, v.Name, detachAdvice(v, &c), m.partialRollbackAdvice(c.UUID)))
}

// promotionTries limits the attempts to commit one forced promotion.
const promotionTries = 3

// promote isolates the replica of c, and commits its promotion. If approved is nil, the operator saw
// another epoch than the current one, and the state machine refuses c.
func (m *Recovery) promote(ctx context.Context, approved *storage.Volume, c *storage.VolumeForce, ignoreUsers bool) (fsm.Result, error) {
	if approved == nil {
		return m.commitPromotion(ctx, c, ignoreUsers)
	}
	v := m.isolateReplica(ctx, approved, c.Node)
	for try := 1; ; try++ {
		c.Epoch = v.Config.Epoch
		res, err := m.commitPromotion(ctx, c, ignoreUsers)
		now := m.Storage().Volumes[c.UUID]
		if err == nil || try == promotionTries || now == nil || !continuedAlone(&v.Config, &now.Config, c.Node) {
			return res, err
		}
		v = now
	}
}

// continuedAlone reports whether the only in-sync replica, which is on node, has begun a later epoch of the
// same lineage. An isolated replica does that by itself. Its promotion must still be committed, because
// only the new lineage sets the other replicas aside (SAFETY §1.48).
func continuedAlone(was, is *replica.Config, node string) bool {
	alone := []string{node}
	return is.Epoch > was.Epoch && is.Lineage == was.Lineage && slices.Equal(was.ISR, alone) && slices.Equal(is.ISR, alone)
}

// commitPromotion completes c and commits it.
func (m *Recovery) commitPromotion(ctx context.Context, c *storage.VolumeForce, ignoreUsers bool) (fsm.Result, error) {
	if !ignoreUsers {
		if err := m.guardPromotion(ctx, c); err != nil {
			return fsm.Result{}, explainPromotion(err, c.Node)
		}
	}
	if err := m.rebuildForPromotion(ctx, c); err != nil {
		return fsm.Result{}, err
	}
	res, err := m.Apply(ctx, *c)
	if err != nil {
		return res, explainPromotion(err, c.Node)
	}
	return res, nil
}

// resumeWithSurvivors makes the running replicas serve a volume again, on an operator's request.
// The operator gives up the dead replicas, and must name in givenUp any replica that cannot be
// opened. The typical case is a power failure of all nodes, after which the nodes that returned
// wait for one that did not. No running replica is overruled, because the replicas determine among
// themselves which has the newest data.
//
// resumeWithSurvivors returns the current record and a description of the outcome, which is "" if
// the replicas are still waiting and the caller may force a promotion.
func (m *Recovery) resumeWithSurvivors(ctx context.Context, v *storage.Volume, node string,
	givenUp []string) (*storage.Volume, string, error) {
	p := m.catalog.Assess(v).States()
	unnamed := slices.ContainsFunc(p.Unopened, func(n string) bool { return !slices.Contains(givenUp, n) })
	switch {
	case !slices.Contains(p.Waiting, node) || len(p.Able) > 0 || unnamed || v.Unproven():
		return v, "", nil
	case len(p.Silent) > 0:
		return v, "", mayStillServeError(v, p.Silent[0])
	case len(p.Waiting) == 1:
		return v, "", nil
	}

	nv, done := *v, "volume "+v.Name+" continues, and no replica had to be discarded"
	if lost := slices.Concat(p.Dead, p.Unopened); len(lost) > 0 {
		var err error
		nv, err = m.shrinkInSyncSet(ctx, v, m.catalog.Assess(v).WithoutLost(node, lost))
		if err != nil {
			return v, "", err
		}
		done = fmt.Sprintf("volume %s continues with the replicas on %s; writes that reached only %s are lost",
			v.Name, strings.Join(p.Waiting, " and "), strings.Join(lost, " and "))
	}
	ctx, cancel := context.WithTimeout(ctx, resumeTimeout)
	defer cancel()
	if m.catalog.AwaitVolume(ctx, v.Config.UUID, func(x *storage.Volume) bool {
		nv = x.Clone()
		return m.catalog.Served(x.Config.UUID, x.Config.Primary)
	}) {
		return &nv, done, nil
	}
	if p.KeepsWaiting(givenUp) || len(m.catalog.Assess(&nv).States().Able) > 0 { // the latter refuses a promotion
		return &nv, done + "; the replicas are still starting, so check " + advice.Run("volume status %s", v.Name), nil
	}
	return &nv, "", nil
}

func mayStillServeError(v *storage.Volume, node string) error {
	return api.Errorf(api.CodeRefused, storage.NextReset(node),
		"node %s has an in-sync replica and is not confirmed to be off, so it may still be serving volume %s", node, v.Name)
}

// isolateReplica removes all other members from a volume's in-sync set, so that the replica on node can
// be force-promoted. It returns the current record.
//
// This is safe only if no node serves the volume or could start to serve it. Every other in-sync
// replica must therefore be dead, waiting or impossible to open. If that does not hold, or if node
// itself is out of sync, isolateReplica changes nothing, because a replica that could take over has
// every acknowledged write. A restored volume that is still unproven is not served by any node, so
// it qualifies.
//
// A stuck volume whose other in-sync replicas are all dead is left as it is. The promotion itself removes
// them, so the replica cannot serve before that is committed.
func (m *Recovery) isolateReplica(ctx context.Context, v *storage.Volume, node string) *storage.Volume {
	p := m.catalog.Assess(v).States()
	stuck := len(p.Able) == 0 && len(p.Silent) == 0
	hasLivePeer := slices.ContainsFunc(v.Config.ISR, func(n string) bool { return n != node && !slices.Contains(p.Dead, n) })
	needed := stuck && hasLivePeer || v.Unproven() && len(v.Config.ISR) > 1
	if !needed || !v.Config.InSync(node) {
		return v
	}
	if nv, err := m.shrinkInSyncSet(ctx, v, replica.Narrow(&v.Config, node, []string{node})); err == nil {
		return &nv
	}
	return v // VolumeForce will report the obstacle
}

// shrinkInSyncSet commits a configuration with fewer in-sync members.
func (m *Recovery) shrinkInSyncSet(ctx context.Context, v *storage.Volume, n replica.Config) (storage.Volume, error) {
	res, err := m.Apply(ctx, storage.VolumeCAS{Request: uuid.NewString(), Epoch: v.Config.Epoch, Config: n, By: n.Primary})
	return httpapi.Value[storage.Volume](res, err)
}

// awaitReplicaReport waits briefly until a node that has just started has tried to open its replica. It
// returns an error if that takes longer, unless the replica's metadata lists it as in sync.
func (m *Recovery) awaitReplicaReport(ctx context.Context, v *storage.Volume, node string) error {
	wait, cancel := context.WithTimeout(ctx, volumes.ReportTimeout)
	defer cancel()
	reported := m.catalog.AwaitVolume(wait, v.Config.UUID, func(now *storage.Volume) bool {
		rec, _ := m.Record(node)
		all, r := now.Config.Members(), m.Table.Leases()[node].Report(v.Config.UUID)
		return !rec.Active() || len(all) == 1 || !slices.Contains(all, node) || r.Shut() || r != nil && r.Replica != nil
	})
	if reported {
		return nil
	}
	id := v.Config.UUID
	seen, err := m.stores.ReplicasOn(ctx, node, map[string]bool{id: v.Store == ""})
	if known := seen[id].Config; err == nil && known.InSync(node) {
		return nil
	}
	return api.Errorf(api.CodeRefused, advice.Run("volume status %s", v.Name),
		"force-promote volume %s: %s has not opened its replica yet, which may be empty; wait, and repeat this command", v.Name, node)
}
