package volumerecovery

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// This file finds the newest replica of each volume after a rollback (docs/design/rollback.md).

// verdicts holds the latest findings about restored volumes, for status.
type verdicts struct {
	mu sync.Mutex
	by map[string]recovery.Verdict

	// none identifies a version of the records in which no volume needs a verdict. Only the leader
	// task uses it.
	none localnode.Records
}

func (v *verdicts) set(by map[string]recovery.Verdict) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.by = by
}

func (v *verdicts) get() map[string]recovery.Verdict {
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.by)
}

// promoteNewestReplicas determines the newest replica of each restored volume and promotes it.
// After a forced quorum it also searches for replicas of volumes whose recorded replicas are all
// missing or waiting.
func (m *Recovery) promoteNewestReplicas(ctx context.Context) {
	records, missing := m.Records(), slices.Concat(m.withoutReplica(), m.withUnlistedReplica())
	if records == m.restored.none && len(missing) == 0 {
		m.restored.set(nil)
		return
	}
	open := map[string]storage.Volume{}
	m.Cluster().Read(func(v machines.View) {
		for id, x := range v.Storage.Shared().Volumes {
			if x.State == storage.Ready && (x.Unproven() || slices.Contains(missing, id)) {
				open[id] = x.Clone()
			}
		}
	})
	if len(open) == 0 {
		m.restored.set(nil)
		m.restored.none = records
		return
	}

	seen, silent := m.queryReplicas(ctx, slices.Collect(maps.Values(open)))
	left := map[string]recovery.Verdict{}
	for id, v := range open {
		if !v.Unproven() {
			if m.recordReturned(ctx, &v, seen[id], silent) {
				continue
			}
			// An unmounted disk looks like a moved replica, so only an operator may choose.
			if verdict, ok := recovery.Unrecorded(recovery.Recorded(&v.Config, seen[id]), seen[id]); ok && m.Life() > 0 {
				left[id] = verdict
			}
			continue
		}
		verdict := recovery.Choose(v.Config.Members(), seen[id])
		verdict.WaitFor(silent)
		if verdict.Discarded { // the replica that continued is elsewhere, and the restore has fenced its node
			verdict.WaitFor(m.absentStorageNodes())
		}
		err := m.updateRestoredVolume(ctx, &v, &verdict, seen[id])
		if err != nil {
			m.Log.Warn("cannot bring a restored volume online yet", zap.String("volume", v.Name), zap.Error(err))
		}
		if err != nil || verdict.Node == "" {
			left[id] = verdict
		}
	}
	m.restored.set(left)
}

// absentStorageNodes returns the members with the storage role that are lost or fenced.
func (m *Recovery) absentStorageNodes() (out []string) {
	m.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Roles.Storage && !r.Active() && r.Status != members.Left {
				out = append(out, r.Name)
			}
		}
	})
	return out
}

// withoutReplica returns the UUIDs of the volumes for which a node cannot open its in-sync replica
// and no other node can serve. It returns nil in a cluster that was never rolled back.
func (m *Recovery) withoutReplica() (out []string) {
	if m.Life() == 0 {
		return nil
	}
	leases := m.Table.Leases()
	m.Cluster().Read(func(v machines.View) {
		p := status.NewReplicaInput(leases, v.Storage.Shared())
		for _, l := range p.Leases {
			for i := range l.Volumes {
				x := p.Storage.Volumes[l.Volumes[i].UUID]
				if !l.Volumes[i].Shut() || x == nil || x.Store != "" {
					continue
				}
				states := p.Assess(x).States()
				if len(states.Able) == 0 && (len(states.Waiting) == 0 || x.Config.RolledBack()) {
					out = append(out, x.Config.UUID)
				}
			}
		}
	})
	return out
}

// updateRestoredVolume updates the record of a restored volume with the members listed in the
// replicas' metadata. It then promotes the newest replica, if verdict names one.
func (m *Recovery) updateRestoredVolume(ctx context.Context, v *storage.Volume, verdict *recovery.Verdict,
	seen map[string]recovery.Metadata) (err error) {
	recorded := v.Config.Members()
	found := slices.DeleteFunc(slices.Clone(verdict.Members), func(node string) bool {
		rec, _ := m.Record(node)
		return !slices.Contains(recorded, node) && (!rec.Active() || !rec.Roles.Storage)
	})
	if verdict.Node == "" { // an unseen replica may be newer, so no member is dropped
		found = append(found, recorded...)
	}
	found = slices.Compact(slices.Sorted(slices.Values(found)))

	if !verdict.Unrecorded && v.Store == "" && !slices.Equal(found, slices.Sorted(slices.Values(recorded))) {
		if v, err = m.recordReplicas(ctx, v, found, verdict.Epoch); err != nil {
			return err
		}
	}
	if verdict.Node == "" {
		return nil
	}
	return m.promoteNewest(ctx, v, *verdict, seen[verdict.Node].LabelState)
}

// promoteNewest force-promotes one replica of a restored volume. The other replicas are compared with it
// in full, because there is no record of which blocks they are missing.
func (m *Recovery) promoteNewest(ctx context.Context, v *storage.Volume, found recovery.Verdict, label *storage.LabelState) error {
	v, err := m.recorder.RebuildRecord(ctx, v, storage.OnRestore, storage.ReplicaFacts{Size: found.Size, Label: label})
	if err != nil {
		return err
	}
	v = m.isolateReplica(ctx, v, found.Node)
	_, err = m.Apply(ctx, storage.VolumeForce{Request: uuid.NewString(), UUID: v.Config.UUID, Epoch: v.Config.Epoch,
		Node: found.Node, Lineage: m.forcedLineage(ctx, v, found.Node, true), Operator: "clusterd on " + m.Identity.Get().Node,
		Reason: "the cluster was restored, and this replica is the newest", Now: m.Clock.Wall()})
	if err != nil {
		return err
	}
	text := fmt.Sprintf("restored volume %s is served from its newest replica, on %s", v.Name, found.Node)
	m.Log.Info(text)
	m.Event("volume.restored", text, map[string]any{"volume": v.Name, "node": found.Node})
	return nil
}

// withUnlistedReplica returns the UUIDs of the volumes that no replica can serve, and of which a node reports a
// replica that the record does not list.
func (m *Recovery) withUnlistedReplica() (out []string) {
	p := m.catalog.ReplicaInput()
	for _, l := range p.Leases {
		for _, id := range status.SetAsideReportOf(l).Unlisted {
			if v := p.Storage.Volumes[id]; v != nil && len(p.Assess(v).States().Dead) == len(v.Config.ISR) {
				out = append(out, id)
			}
		}
	}
	return out
}

// recordReturned makes the nodes that have returned with the data disks of a volume its members, and reports whether
// it did. The next round then promotes the newest replica. silent lists the nodes that are missing from seen.
func (m *Recovery) recordReturned(ctx context.Context, v *storage.Volume, seen map[string]recovery.Metadata, silent []string) bool {
	verdict, returned := recovery.Returned(v, seen)
	if !returned || len(silent) > 0 || len(m.catalog.Assess(v).States().Dead) < len(v.Config.ISR) {
		return false
	}
	if _, err := m.recordReplicas(ctx, v, verdict.Members, verdict.Epoch); err != nil {
		m.Log.Warn("cannot record the replica that has returned", zap.String("volume", v.Name), zap.Error(err))
		return false
	}
	return true
}
