package volumes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// Replicas adds, replaces and removes the replicas of volumes.
type Replicas struct {
	feature.Deps
	catalog   *Catalog
	stores    *Stores
	primaries *Primaries
	deleter   *Deleter

	// removing is held from the last check of a replica until the Raft log has recorded its removal.
	removing Mutex
}

// PathDrain is the route on which a node that is about to stop requests the handover of its
// volumes.
const PathDrain = "/v1/cluster/drain"

// Internal routes between nodes.
const (
	PathStoreProbe = "/v1/cluster/store-probe"
	PathDiskProbe  = "/v1/cluster/disk-probe"
)

func (m *Replicas) addReplica(ctx context.Context, who api.Principal, req api.ReplicaAddition) (api.Done, error) {
	v, err := m.catalog.findVolume(who, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	return m.replicaAdd(ctx, who, &v, req.Body, req.DiscardSnapshots)
}

func (m *Replicas) replicaAdd(ctx context.Context, who api.Principal, v *storage.Volume, q api.ReplicaAdd,
	discard bool) (api.Done, error) {
	v = m.catalog.AwaitReports(ctx, v)
	spots, _ := m.Lead.StorageNodes()
	if q.Replaces != "" && !slices.Contains(v.Config.Members(), q.Replaces) {
		return api.Done{}, api.Errorf(api.CodeNotFound, advice.Run("volume replica add %s %s", v.Name, q.Replaces),
			"node %s has no replica of volume %s", q.Replaces, v.Name)
	}
	if by := v.Replacing[q.Replaces]; by != "" {
		text := fmt.Sprintf("the replica of volume %s on %s is already being replaced by one on %s", v.Name, q.Replaces, by)
		record, _ := m.Record(by)
		works := record.Active() && !m.catalog.Assess(v).IsBroken(by)
		if !works {
			text += ", which is down or cannot use its replica"
		}
		switch {
		case works && (q.Node == "" || q.Node == by):
			return api.Done{APIVersion: api.Version, Index: v.Changed, Message: text}, m.approveReplacement(ctx, v, q.Replaces)
		case q.Node == by || unfinishedReplacement(v, by) == "":
			return api.Done{}, api.Errorf(api.CodeConflict, advice.Run("volume replica remove %s %s", v.Name, by),
				"%s; remove that replica first, and then repeat this command", text)
		}
		q.Replaces = by // the unfinished replica moves to another node
	}
	if w := m.Lead.ErasureGate().Dispute(v); w != nil {
		return api.Done{}, api.Errorf(api.CodeRefused, w.Next,
			"add a replica of volume %s: %s; a copy of the wrong replica would outvote the correct one", v.Name, w.Cause)
	}
	if q.Node != "" && q.Node == q.Replaces && m.catalog.Assess(v).IsBroken(q.Node) {
		return m.recreateReplica(ctx, who, v, spots, q.Node, discard)
	}
	if q.Node == "" {
		node, err := placement.ChooseAnother(m.Lead.Paths().ForReplica(v, spots), v, q.Replaces)
		switch {
		case err != nil && q.Replaces != "" && m.catalog.Assess(v).IsBroken(q.Replaces):
			return m.recreateReplica(ctx, who, v, spots, q.Replaces, discard)
		case err != nil && api.AsError(err).Code == api.CodeRefused:
			return api.Done{}, err // the online nodes have no space for the replica
		case err != nil:
			return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm node list",
				"no node is available for another replica of volume %s: "+
					"every online storage node already has one or is still erasing one; add a storage node, "+
					"or remove a replica instead of replacing it", v.Name).
				WithReason(api.ReasonNoNodes)
		}
		q.Node = node
	}
	if err := cmp.Or(placement.TooLarge(spots, []string{q.Node}, v.Config.Size), placement.RefuseEvacuating(spots, q.Node),
		checkReplicaAdd(v, q), placement.RefuseUnreservable(spots, v, q.Node)); err != nil {
		return api.Done{}, err
	}
	if v.IsReserved() {
		if err := m.catalog.keepDeleted(v.Config.UUID, v.ReservedSize(), []string{q.Node}); err != nil {
			return api.Done{}, err
		}
	}
	if old := unfinishedReplacement(v, q.Replaces); old != "" {
		if !slices.ContainsFunc(spots, func(s placement.StorageNode) bool { return s.Node == q.Node }) ||
			v.Dropped[q.Node] != 0 {
			return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm node list",
				"node %s is not an active storage node, or is still erasing a replica of volume %s", q.Node, v.Name)
		}
		if err := m.guardLastData(who, v, q.Replaces); err != nil {
			return api.Done{}, err
		}
		if err := m.removeUnfinished(ctx, v, q.Replaces); err != nil {
			return api.Done{}, err
		}
		q.Replaces = old // the new replica takes over the task of the unfinished one
	}
	if err := m.approveReplacement(ctx, v, q.Replaces); err != nil {
		return api.Done{}, err
	}
	res, err := m.Apply(ctx,
		storage.ReplicaAdd{Request: uuid.NewString(), UUID: v.Config.UUID, Node: q.Node, Replaces: q.Replaces})
	if err != nil {
		return api.Done{}, err
	}
	text := fmt.Sprintf("adding a replica on %s to volume %s; to follow the progress, run %s",
		q.Node, v.Name, advice.Run("volume status %s", v.Name))
	if q.Replaces != "" {
		text += "; the replica on " + q.Replaces + " will be removed when the new replica is in sync"
		if v.Disk != nil && len(v.Disk.Hosts) > 0 {
			text += " and every attached host has another path"
		}
	}
	m.Event("replica.added", fmt.Sprintf("adding a replica of volume %s on %s", v.Name, q.Node),
		map[string]any{"volume": v.Name, "node": q.Node, "replaces": q.Replaces})
	return httpapi.Done(res, nil, text)
}

// approveReplacement lets the leader remove the replica on old, which may be empty, even while automatic
// erasure is paused.
func (m *Replicas) approveReplacement(ctx context.Context, v *storage.Volume, old string) error {
	return leader.ApproveMoves(ctx, m.Host, api.Move{Kind: api.MoveReplica, UUID: v.Config.UUID, From: old})
}

// unfinishedReplacement returns the node whose replica the replica on node is meant to replace, if
// the replica on node has never been in sync. Otherwise it returns "".
func unfinishedReplacement(v *storage.Volume, node string) string {
	if !v.Config.IsNew(node) {
		return ""
	}
	return placement.ReplacedBy(v, node)
}

// checkReplicaAdd returns an error if the volume cannot get another replica on the requested node.
func checkReplicaAdd(v *storage.Volume, q api.ReplicaAdd) error {
	has := v.Config.Members()
	switch n := len(has); {
	case slices.Contains(has, q.Node):
		return api.Errorf(api.CodeExists, advice.Run("volume status %s", v.Name),
			"node %s already has a replica of volume %s", q.Node, v.Name)
	case unfinishedReplacement(v, q.Replaces) != "":
	case n > maxReplicas, n == maxReplicas && q.Replaces == "":
		return api.Errorf(api.CodeRefused, advice.Run("volume status %s", v.Name),
			"volume %s already has %d replicas; the limit is %d", v.Name, n, maxReplicas)
	}
	return nil
}

func (m *Replicas) replicaRemove(ctx context.Context, who api.Principal, req api.ReplicaRemove) (api.Done, error) {
	v, err := m.catalog.findVolume(who, req.Name)
	if err != nil {
		return api.Done{}, err
	}
	v = *m.catalog.AwaitReports(ctx, &v)
	if err := m.guardLastData(who, &v, req.Node); err != nil {
		return api.Done{}, err
	}
	if err := m.guardSnapshots(who, &v, req.Node, req.DiscardSnapshots); err != nil {
		return api.Done{}, err
	}
	if err := m.refuseNeeded(ctx, &v, req.Node); err != nil {
		return api.Done{}, err
	}
	if err := m.Lead.Paths().RefuseLastPath(&v, req.Node); err != nil {
		return api.Done{}, err
	}
	res, err := m.removeDispensable(ctx, &v, req.Node, erasure.ByUser)
	return httpapi.Done(res, err, fmt.Sprintf("the replica of volume %s on %s was removed, and its data will be erased",
		v.Name, req.Node))
}

// CheckReplicasOf returns an error if a volume needs its replica on a node that is about to leave. It
// assumes that the node can hand each of its volumes over to the best other node.
func (m *Replicas) CheckReplicasOf(ctx context.Context, node string) error {
	reported, cancel := context.WithTimeout(ctx, m.Config.Times().TTL)
	defer cancel()
	for _, v := range m.Storage().Volumes {
		if v.Config.Primary == node { // a leader that has just taken over from node knows no destination yet
			m.catalog.AwaitReports(reported, v)
		}
	}
	spots, vols := m.Lead.StorageNodes()
	paths := m.Lead.Paths()
	for _, v := range vols {
		if !slices.Contains(v.Config.Members(), node) {
			continue
		}
		drained := v.Clone()
		if to := drainDestinations(paths, v, spots, node); len(to) > 0 {
			drained.Config.Primary = to[0]
		}
		if err := cmp.Or(m.refuseNeeded(ctx, v, node), v.RefuseBelowMinimum(node), drained.RefuseRemoval(node)); err != nil {
			return err
		}
	}
	return nil
}

// RemoveReplicasOf hands over the volumes of a node that is leaving the cluster, and removes its replicas. The caller has
// called CheckReplicasOf, so that it stops midway only if a volume changes meanwhile.
func (m *Replicas) RemoveReplicasOf(ctx context.Context, node string) error {
	draining, cancel := context.WithTimeout(ctx, leader.DrainTime)
	defer cancel()
	if _, err := m.primaries.drainNode(draining, node); err != nil {
		return err
	}
	if err := m.CheckReplicasOf(ctx, node); err != nil { // this waits for the reports of the new primaries
		return err
	}
	_, vols := m.Lead.StorageNodes()
	for _, v := range vols {
		if !slices.Contains(v.Config.Members(), node) {
			continue
		}
		if _, err := m.removeDispensable(ctx, v, node, "the node is leaving"); err != nil {
			return err
		}
	}
	return nil
}

// emitConfigEvents emits the events for a change that a member made to a volume's replica
// configuration.
func (m *Recorder) emitConfigEvents(name string, was, is *replica.Config) {
	data := func(node string) map[string]any {
		return map[string]any{"volume": name, "node": node, "epoch": is.Epoch, "isr": is.ISR}
	}
	if was.Primary != is.Primary {
		text := fmt.Sprintf("node %s took over volume %s from %s in epoch %d", is.Primary, name, was.Primary, is.Epoch)
		m.Event("volume.promoted", text, data(is.Primary))
	}
	for _, n := range was.ISR {
		if !is.InSync(n) {
			m.Event("replica.dropped",
				fmt.Sprintf("the replica of volume %s on %s is out of sync; in-sync replicas: %s", name, n,
					strings.Join(is.ISR, ", ")), data(n))
		}
	}
	for _, n := range is.ISR {
		if !was.InSync(n) {
			m.Event("replica.joined", fmt.Sprintf("the replica of volume %s on %s is in sync", name, n), data(n))
		}
	}
}
