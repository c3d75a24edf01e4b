package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/google/uuid"
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/backup"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// This file finds the newest replica of each volume after a rollback (docs/design/rollback.md).

var routeReplicaMetadata = httpapi.NodeRoute[map[string]bool, map[string]backup.Replica](
	"POST", volumes.PathReplicaMetadata, api.ForMembers)

// replicaMetadata returns the metadata of this node's replicas of the requested volumes. The
// request states for each volume UUID whether the replica's data is stored next to its metadata.
func (b *Backups) replicaMetadata(_ context.Context, _ api.Principal, q map[string]bool) (map[string]backup.Replica, error) {
	for id := range q {
		if uuid.Validate(id) != nil {
			return nil, api.Errorf(api.CodeUsage, "", "invalid volume ID %q: must be a UUID", id)
		}
	}
	return backup.ReadReplicas(b.Config.VolumeDir(), b.Boot, q), nil
}

// verdicts holds the latest findings about restored volumes, for status.
type verdicts struct {
	mu sync.Mutex
	by map[string]backup.Verdict

	// none identifies a version of the records in which no volume needs a verdict. Only the leader
	// task uses it.
	none localnode.Records
}

func (v *verdicts) set(by map[string]backup.Verdict) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.by = by
}

func (v *verdicts) get() map[string]backup.Verdict {
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.by)
}

// promoteNewestReplicas determines the newest replica of each restored volume and promotes it.
// After a forced quorum it also searches for replicas of volumes whose recorded replicas are all
// missing or waiting.
func (b *Backups) promoteNewestReplicas(ctx context.Context) {
	records, missing := b.Records(), b.withoutReplica()
	if records == b.restored.none && len(missing) == 0 {
		b.restored.set(nil)
		return
	}
	open := map[string]storage.Volume{}
	b.Cluster().Read(func(v machines.View) {
		for id, x := range v.Storage.Shared().Volumes {
			if x.State == storage.Ready && (x.Unproven() || slices.Contains(missing, id)) {
				open[id] = x.Clone()
			}
		}
	})
	if len(open) == 0 {
		b.restored.set(nil)
		b.restored.none = records
		return
	}

	seen, silent := b.volumes.QueryReplicas(ctx, slices.Collect(maps.Values(open)))
	left := map[string]backup.Verdict{}
	for id, v := range open {
		if !v.Unproven() {
			// An unmounted disk looks like a moved replica, so only an operator may choose.
			if verdict, ok := backup.Unrecorded(backup.Recorded(&v.Config, seen[id]), seen[id]); ok {
				left[id] = verdict
			}
			continue
		}
		verdict := backup.Choose(v.Config.Members(), seen[id])
		verdict.WaitFor(silent)
		if verdict.Discarded { // the replica that continued is elsewhere, and the restore has fenced its node
			verdict.WaitFor(b.absentStorageNodes())
		}
		err := b.updateRestoredVolume(ctx, &v, &verdict, seen[id])
		if err != nil {
			b.Log.Warn("cannot bring a restored volume online yet", zap.String("volume", v.Name), zap.Error(err))
		}
		if err != nil || verdict.Node == "" {
			left[id] = verdict
		}
	}
	b.restored.set(left)
}

// absentStorageNodes returns the members with the storage role that are lost or fenced.
func (b *Backups) absentStorageNodes() (out []string) {
	b.Cluster().Read(func(v machines.View) {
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
func (b *Backups) withoutReplica() (out []string) {
	if b.Life() == 0 {
		return nil
	}
	p := status.View{Leases: b.Table.Leases()}
	b.Cluster().Read(func(v machines.View) {
		p.Storage = v.Storage.Shared()
		for _, l := range p.Leases {
			for i := range l.Volumes {
				x := p.Storage.Volumes[l.Volumes[i].UUID]
				if !l.Volumes[i].Shut() || x == nil || x.Store != "" {
					continue
				}
				states := status.ReplicaStatesOf(&p, &x.Config)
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
func (b *Backups) updateRestoredVolume(ctx context.Context, v *storage.Volume, verdict *backup.Verdict,
	seen map[string]backup.Replica) (err error) {
	recorded := v.Config.Members()
	found := slices.DeleteFunc(slices.Clone(verdict.Members), func(node string) bool {
		rec, _ := b.Record(node)
		return !slices.Contains(recorded, node) && (!rec.Active() || !rec.Roles.Storage)
	})
	if verdict.Node == "" { // an unseen replica may be newer, so no member is dropped
		found = append(found, recorded...)
	}
	found = slices.Compact(slices.Sorted(slices.Values(found)))

	if !verdict.Unrecorded && v.Store == "" && !slices.Equal(found, slices.Sorted(slices.Values(recorded))) {
		if v, err = b.volumes.RecordReplicas(ctx, v, found, verdict.Epoch); err != nil {
			return err
		}
	}
	if verdict.Node == "" {
		return nil
	}
	return b.promote(ctx, v, *verdict, seen[verdict.Node].LabelState)
}

// promote force-promotes one replica of a restored volume. The other replicas are compared with it
// in full, because there is no record of which blocks they are missing.
func (b *Backups) promote(ctx context.Context, v *storage.Volume, found backup.Verdict, label *storage.LabelState) error {
	v, err := b.volumes.RebuildRecord(ctx, v, storage.OnRestore, storage.ReplicaFacts{Size: found.Size, Label: label})
	if err != nil {
		return err
	}
	v = b.volumes.IsolateReplica(ctx, v, found.Node)
	_, err = b.Apply(ctx, storage.VolumeForce{Request: uuid.NewString(), UUID: v.Config.UUID, Epoch: v.Config.Epoch,
		Node: found.Node, Lineage: b.volumes.ForcedLineage(ctx, v, found.Node, true), Operator: "clusterd on " + b.Identity.Get().Node,
		Reason: "the cluster was restored, and this replica is the newest", Now: b.Clock.Wall()})
	if err != nil {
		return err
	}
	text := fmt.Sprintf("restored volume %s is served from its newest replica, on %s", v.Name, found.Node)
	b.Log.Info(text)
	b.Event("volume.restored", text, map[string]any{"volume": v.Name, "node": found.Node})
	return nil
}
