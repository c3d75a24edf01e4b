package volumes

import (
	"context"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/backup"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// PathReplicaMetadata is the internal route on which a node reports the metadata of its replicas.
const PathReplicaMetadata = "/v1/cluster/copies"

// QueryReplicas queries every active storage node for the metadata of its replicas of volumes. The result
// is keyed by volume UUID and then by node. It omits nodes that neither have a replica nor should
// have one. The silent result lists the nodes that did not respond.
func (m *Admin) QueryReplicas(ctx context.Context,
	volumes []storage.Volume) (out map[string]map[string]backup.Replica, silent []string) {
	own := map[string]bool{}
	for _, v := range volumes {
		own[v.Config.UUID] = v.Store == ""
	}
	ask := m.storagePeers()
	answers := localnode.AskAll(ask, func(p localnode.Peer) (map[string]backup.Replica, error) {
		return m.replicasOn(ctx, p.Name, own)
	})
	for _, p := range ask {
		if _, ok := answers[p.Name]; !ok {
			silent = append(silent, p.Name)
		}
	}

	out = map[string]map[string]backup.Replica{}
	for _, v := range volumes {
		id := v.Config.UUID
		out[id] = map[string]backup.Replica{}
		for node, copies := range answers {
			if c, ok := copies[id]; ok && (c.Readable() || slices.Contains(v.Config.Members(), node)) {
				out[id][node] = c
			}
		}
	}
	return out, silent
}

// storagePeers returns the active nodes with the storage role.
func (m *Admin) storagePeers() (out []localnode.Peer) {
	m.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Roles.Storage {
				out = append(out, localnode.PeerOf(r.Name, r.Addresses))
			}
		}
	})
	return out
}

// replicasOn returns the result of backup.ReadReplicas on one node, which may be this one.
func (m *Admin) replicasOn(ctx context.Context, node string, own map[string]bool) (map[string]backup.Replica, error) {
	if node == m.Self().Node {
		return backup.ReadReplicas(m.Config.VolumeDir(), m.Boot, own), nil
	}
	p, err := m.Peer(node)
	if err != nil {
		return nil, err
	}
	return api.Post[map[string]backup.Replica](ctx, m.Client(p), PathReplicaMetadata, own)
}

// RecordReplicas makes nodes the members of a volume that no node serves, and returns the new
// record. The epoch is the highest that any of their replicas has stored.
func (m *Admin) RecordReplicas(ctx context.Context, v *storage.Volume, nodes []string, epoch uint64) (*storage.Volume, error) {
	res, err := m.Apply(ctx, storage.ReplicasFound{Request: uuid.NewString(), UUID: v.Config.UUID, Epoch: v.Config.Epoch,
		Members: nodes, Above: epoch})
	nv, err := httpapi.Value[storage.Volume](res, err)
	return &nv, err
}

// recordUnrecorded prepares force-promote for a replica on node that the record does not know,
// because a forced quorum discarded the history in which it was created or completed. It returns
// nil if node has no such replica, or if a recorded replica may still serve.
func (m *Admin) recordUnrecorded(ctx context.Context, v *storage.Volume, node string) (*storage.Volume, error) {
	p := m.replicaStatesOf(v)
	other := v.Config.Other(node)
	if v.Config.InSync(node) || (other != nil || len(p.Waiting) > 0) && !v.Config.RolledBack() || len(p.Able) > 0 {
		return nil, nil
	}
	seen, _ := m.QueryReplicas(ctx, []storage.Volume{*v})
	found, ok := seen[v.Config.UUID][node]
	if !ok || slices.Contains(backup.Recorded(&v.Config, seen[v.Config.UUID]), node) {
		return nil, nil
	}
	if own := found.Config.Other(node); own != nil && own.State == core.NewCopy {
		return nil, api.Errorf(api.CodeRefused, advice.Run("volume status %s", v.Name),
			"force-promote volume %s: the unlisted replica on %s never completed its initial sync, so hosts would read zeros", v.Name, node)
	}
	if len(p.Silent) > 0 {
		return nil, mayStillServeError(v, p.Silent[0])
	}
	// A recorded replica that is not in the metadata of the found replica was removed in the
	// discarded history. If it is running, it stays a member, so that it is set aside or resynchronized.
	nodes := slices.DeleteFunc(v.Config.Members(), func(n string) bool {
		return n == node || !slices.Contains(found.Config.Members(), n) && !slices.Contains(p.Waiting, n)
	})
	return m.RecordReplicas(ctx, v, append(nodes, node), found.Config.Epoch)
}
