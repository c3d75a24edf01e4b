package volumerecovery

import (
	"context"
	"slices"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// queryReplicas queries every active storage node for the metadata of its replicas of volumes. The result
// is keyed by volume UUID and then by node. It omits nodes that neither have a replica nor should
// have one. The silent result lists the nodes that did not respond.
func (m *Recovery) queryReplicas(ctx context.Context,
	volumes []storage.Volume) (out map[string]map[string]recovery.Metadata, silent []string) {
	own := map[string]bool{}
	for _, v := range volumes {
		own[v.Config.UUID] = v.Store == ""
	}
	ask := m.stores.StoragePeers()
	answers := localnode.AskAll(ask, func(p localnode.Peer) (map[string]recovery.Metadata, error) {
		return m.stores.ReplicasOn(ctx, p.Name, own)
	})
	for _, p := range ask {
		if _, ok := answers[p.Name]; !ok {
			silent = append(silent, p.Name)
		}
	}

	out = map[string]map[string]recovery.Metadata{}
	for _, v := range volumes {
		id := v.Config.UUID
		out[id] = map[string]recovery.Metadata{}
		for node, copies := range answers {
			if c, ok := copies[id]; ok && (c.Readable() || slices.Contains(v.Config.Members(), node)) {
				out[id][node] = c
			}
		}
	}
	return out, silent
}

// isOverruled reports whether the replica on node is complete and may be promoted, although the record lists it as new.
func (m *Recovery) isOverruled(ctx context.Context, v *storage.Volume, node string) bool {
	if v.Config.Other(node) == nil || m.Format() < clusterformat.Recovery {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*m.Config.Times().TTL)
	defer cancel()
	seen, _ := m.stores.ReplicasOn(ctx, node, map[string]bool{v.Config.UUID: v.Store == ""}) // without a response, the record decides
	return seen[v.Config.UUID].Overruled(node, &v.Config)
}

// recordReplicas makes nodes the members of a volume that no node serves, and returns the new
// record. The epoch is the highest that any of their replicas has stored.
func (m *Recovery) recordReplicas(ctx context.Context, v *storage.Volume, nodes []string, epoch uint64) (*storage.Volume, error) {
	res, err := m.Apply(ctx, storage.ReplicasFound{Request: uuid.NewString(), UUID: v.Config.UUID, Epoch: v.Config.Epoch,
		Members: nodes, Above: epoch})
	nv, err := httpapi.Value[storage.Volume](res, err)
	return &nv, err
}

// recordUnrecorded prepares force-promote for a replica on node that the record does not know,
// because a forced quorum discarded the history in which it was created or completed. It returns
// nil if node has no such replica, or if a recorded replica may still serve.
func (m *Recovery) recordUnrecorded(ctx context.Context, v *storage.Volume, node string) (*storage.Volume, error) {
	p := m.catalog.Assess(v).States()
	other := v.Config.Other(node)
	if v.Config.InSync(node) || (other != nil || len(p.Waiting) > 0) && !v.Config.RolledBack() || len(p.Able) > 0 {
		return nil, nil
	}
	seen, _ := m.queryReplicas(ctx, []storage.Volume{*v})
	found, ok := seen[v.Config.UUID][node]
	if !ok || slices.Contains(recovery.Recorded(&v.Config, seen[v.Config.UUID]), node) {
		return nil, nil
	}
	if found.Config.IsNew(node) {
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
	return m.recordReplicas(ctx, v, append(nodes, node), found.Config.Epoch)
}
