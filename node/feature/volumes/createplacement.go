package volumes

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// place chooses the nodes of a new volume, and returns its first record. It refuses nodes that a reservation or the
// volume's target rules out.
func (m *Creator) place(ctx context.Context, c *creation) (storage.NewVolume, error) {
	nodes, absent, err := m.chooseNodes(ctx, c)
	if err != nil {
		return storage.NewVolume{}, err
	}
	if c.checkNodes != nil {
		if err := c.checkNodes(nodes); err != nil {
			return storage.NewVolume{}, err
		}
	}
	id := cmp.Or(c.id, uuid.New())
	if c.Reserved {
		if err := m.catalog.keepDeleted(id.String(), c.Size, nodes); err != nil {
			return storage.NewVolume{}, err
		}
	}
	identity, err := storage.NewIdentity(id, rand.Reader)
	if err != nil {
		return storage.NewVolume{}, err
	}
	nv := storage.NewVolume{Name: c.Name, Identity: identity.Import(c.naa, c.Serial), Store: c.Store, Integrity: c.Integrity,
		LV: c.lv, Owner: c.Tenant, Labels: c.labels, Absent: absent, Encrypted: c.Encrypted, Source: c.source, Reserved: c.Reserved,
		Config: replica.Config{UUID: id.String(), Size: c.Size, BlockSize: c.BlockSize, Epoch: 1, Primary: nodes[0],
			ISR: nodes, Lineage: uuid.NewString(), MinInSync: storage.StoredMinInSync(c.MinInSync)}}
	return nv, placement.RefuseLUN(m.catalog.ReplicaInput(), c.target, &storage.Volume{Name: nv.Name, LV: nv.LV, Config: nv.Config})
}

// chooseNodes returns the nodes that create a replica now, the primary first, and the nodes that get
// their replica when they return. It waits for nodes that are starting, so that a volume can be
// created immediately after the cluster.
func (m *Creator) chooseNodes(ctx context.Context, c *creation) (nodes, absent []string, err error) {
	for end := m.Clock.Now().Add(placement.Settle); ; {
		spots, vols := m.Lead.StorageNodes()
		if c.target != "" {
			spots = m.Lead.Paths().ForLUN(c.target, spots)
		}
		var lost []placement.StorageNode
		if c.MinReplicas > 0 {
			lost = placement.StorageNodes(m.lostStorageNodes(), vols)
		}
		nodes, absent, err = c.choose(spots, lost)
		if err == nil && len(absent) == 0 {
			return c.avoidSilent(spots, nodes, func(node string) bool { return m.stores.responds(ctx, node) }), nil, nil
		}
		if !slices.ContainsFunc(spots, func(s placement.StorageNode) bool { return s.Starting }) ||
			m.Clock.Now() >= end || m.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return nodes, absent, c.explainNoNodes(err)
		}
	}
}

// choose selects the nodes for chooseNodes. The lost nodes can only be among the absent ones.
func (c *creation) choose(spots, lost []placement.StorageNode) (nodes, absent []string, err error) {
	n, size := max(c.Replicas, 1), c.Size
	if c.Store != "" {
		size = 0 // the volume needs no space in the directory for volumes
	}
	among := func(spots []placement.StorageNode) ([]string, []string, error) {
		if c.MinReplicas > 0 {
			return placement.ChooseAtLeast(slices.Concat(spots, lost), c.preferredNodes(spots, n), n, c.MinReplicas, size)
		}
		nodes, err := placement.Choose(spots, c.preferredNodes(spots, n), n, size)
		return nodes, nil, err
	}
	if c.reserveLater {
		spots = placement.PreferReservable(spots, size)
	}
	// An error that has nothing to do with the reservation takes precedence.
	if nodes, absent, err = among(spots); err != nil || !c.Reserved {
		return nodes, absent, err
	}
	if nodes, absent, err = among(placement.Reservable(spots, c.nodes, size)); err != nil {
		err = api.Errorf(api.CodeConflict, "check the free space with clusteradm node capacity, or omit --reserve",
			"create volume %s: not enough free space to reserve %s on %d of the online storage nodes",
			c.Name, status.Bytes(size), n)
	}
	return nodes, absent, err
}

// explainNoNodes gives an error about too few nodes the advice that the caller can follow. It
// returns any other error unchanged.
func (c *creation) explainNoNodes(err error) error {
	if err == nil || api.AsError(err).Reason != api.ReasonNoNodes {
		return err
	}
	refusal := *api.AsError(err)
	if c.who.Tenant != "" {
		refusal.Next = "clusteradm capacity, which shows how many nodes are online"
	}
	if c.defaultReplicas {
		refusal.Message += fmt.Sprintf("; the cluster's default is --replicas %d", c.Replicas)
	}
	switch {
	case c.Replicas <= 1 || c.MinReplicas > 0 || c.Store != "":
	case c.noMinReplicas:
		refusal.Next += "; while a node is down, use fewer --replicas, and add the others later"
	default:
		refusal.Next += "; while a node is down, add --min-replicas"
	}
	return &refusal
}

// lostStorageNodes returns the storage nodes that were evicted or fenced, and may return.
func (m *Creator) lostStorageNodes() map[string]placement.StorageNode {
	lost := map[string]placement.StorageNode{}
	m.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Roles.Storage && (r.Status == members.Evicted || r.Status == members.Fenced) {
				lost[r.Name] = placement.StorageNode{Node: r.Name}
			}
		}
	})
	return lost
}
