package volumes

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/savefile"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/recovery"
)

// PathReplicaMetadata is the internal route on which a node reports the metadata of its replicas.
const PathReplicaMetadata = "/v1/cluster/copies"

// StoragePeers returns the active nodes with the storage role.
func (m *Stores) StoragePeers() (out []localnode.Peer) {
	m.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Active() && r.Roles.Storage {
				out = append(out, localnode.PeerOf(r.Name, r.Addresses))
			}
		}
	})
	return out
}

// ReplicasOn returns the result of savefile.ReadReplicas on one node, which may be this one.
func (m *Stores) ReplicasOn(ctx context.Context, node string, own map[string]bool) (map[string]recovery.Metadata, error) {
	if node == m.Self().Node {
		return savefile.ReadReplicas(m.Config.VolumeDir(), m.Boot, own), nil
	}
	p, err := m.Peer(node)
	if err != nil {
		return nil, err
	}
	return api.Call(ctx, m.Client(p), routeReplicaMetadata, own)
}

// PathStrays is the internal route on which a node lists the replicas on its disk that belong to no
// known volume.
const PathStrays = "/v1/cluster/strays"

var routeStrays = httpapi.NodeRoute[api.None, map[string]savefile.Stray]("GET", PathStrays, api.ForMembers)

var routeReplicaMetadata = httpapi.NodeRoute[map[string]bool, map[string]recovery.Metadata]("POST", PathReplicaMetadata, api.ForMembers)

// replicaFileRoutes registers the routes on which a node describes the files of its replicas.
func (m *Stores) replicaFileRoutes(mux *httpapi.Router) {
	httpapi.Direct(mux, routeReplicaMetadata, m.replicaMetadata)
	httpapi.Direct(mux, routeStrays, func(context.Context, api.Principal, api.None) (map[string]savefile.Stray, error) {
		all, err := m.strays()
		for id, s := range all {
			s.Metadata = m.inActiveFormat(s.Metadata)
			all[id] = s
		}
		return all, err
	})
}

// replicaMetadata returns the metadata of this node's replicas of the requested volumes. The
// request states for each volume UUID whether the replica's data is stored next to its metadata.
func (m *Stores) replicaMetadata(_ context.Context, _ api.Principal, q map[string]bool) (map[string]recovery.Metadata, error) {
	for id := range q {
		if uuid.Validate(id) != nil {
			return nil, api.Errorf(api.CodeUsage, "", "invalid volume ID %q: must be a UUID", id)
		}
	}
	all := savefile.ReadReplicas(m.Config.VolumeDir(), m.Boot, q)
	for id, c := range all {
		all[id] = m.inActiveFormat(c)
	}
	return all, nil
}

// inActiveFormat returns c without the fields that other nodes may not know yet.
func (m *Stores) inActiveFormat(c recovery.Metadata) recovery.Metadata {
	if m.Format() < clusterformat.Recovery {
		c.Written = time.Time{}
	}
	return c
}

// strays returns the replicas on this node's disk that the cluster state has no record of.
func (m *Stores) strays() (map[string]savefile.Stray, error) {
	// The directory underneath an unmounted disk says nothing about the node's replicas.
	if err := m.checkMounted(); err != nil {
		return nil, err
	}
	// A volume can be created while the directory is read, and the tombstone of another one can end.
	before := m.Storage()
	return savefile.Strays(m.Config.VolumeDir(), m.Boot, func(id string) bool {
		return slices.ContainsFunc([]*storage.State{before, m.Storage()}, func(st *storage.State) bool {
			return st.Volumes[id] != nil || st.Deleted[id] != nil || st.Gone[id] != nil
		})
	})
}

// StraysOn returns the stray replicas of one node.
func (m *Stores) StraysOn(ctx context.Context, p localnode.Peer) (map[string]savefile.Stray, error) {
	if p.Name == m.Self().Node {
		return m.strays()
	}
	return api.Call(ctx, m.Client(p), routeStrays, api.None{})
}

// NodeWithoutDisk returns an online node whose data disk is not mounted, or "".
func (m *Stores) NodeWithoutDisk() string {
	leases := m.Table.Leases()
	for _, node := range slices.Sorted(maps.Keys(leases)) {
		if leases[node].Left > 0 && status.StorageUnmounted(leases[node]) {
			return node
		}
	}
	return ""
}
