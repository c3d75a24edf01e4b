package volumes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/volume/volumedir"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// eraseTime is how long recreateReplica waits for a node to erase the remains of a replica.
const eraseTime = 20 * time.Second

// recreateReplica replaces an unusable replica with a new one on the same node, for example after a
// disk replacement. It removes the old replica first, because a missing backing store is never
// recreated while the record shows that it holds data.
func (m *Replicas) recreateReplica(ctx context.Context, who api.Principal, v *storage.Volume,
	spots []placement.StorageNode, node string, discard bool) (api.Done, error) {
	if err := m.guardLastData(who, v, node); err != nil {
		return api.Done{}, err
	}
	if err := m.guardSnapshots(who, v, node, discard); err != nil {
		return api.Done{}, err
	}
	if err := m.refuseNeeded(ctx, v, node); err != nil {
		return api.Done{}, err
	}
	if !slices.ContainsFunc(spots, func(s placement.StorageNode) bool { return s.Node == node && s.Online }) {
		return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm node list",
			"node %s is not online, and no other storage node can take its replica of volume %s", node, v.Name)
	}
	if err := placement.TooLarge(spots, []string{node}, v.Config.Size); err != nil {
		return api.Done{}, err
	}
	if err := m.stores.probeDisk(ctx, node); err != nil {
		return api.Done{}, api.Errorf(api.CodeRefused, "replace that disk, then repeat the command",
			"no other storage node can take the replica of volume %s, and a test write to the disk of %s failed: %s",
			v.Name, node, api.AsError(err).Message)
	}

	if _, err := m.removeDispensable(ctx, v, node, "it is unusable, and a user has it recreated"); err != nil {
		return api.Done{}, err
	}
	limited, cancel := context.WithTimeout(ctx, eraseTime)
	defer cancel()
	again := advice.Run("volume replica add %s %s", v.Name, node)
	if !m.catalog.AwaitVolume(limited, v.Config.UUID, func(x *storage.Volume) bool { return x.Dropped[node] == 0 }) {
		return api.Done{}, api.Errorf(api.CodeTimeout, again, "node %s has not erased its old replica of volume %s yet", node, v.Name)
	}
	res, err := m.Apply(ctx, storage.ReplicaAdd{Request: uuid.NewString(), UUID: v.Config.UUID, Node: node,
		Replaces: placement.ReplacedBy(v, node)})
	if err != nil {
		return api.Done{}, err
	}
	m.Event("replica.remade", fmt.Sprintf("the replica of volume %s on %s is being recreated", v.Name, node),
		map[string]any{"volume": v.Name, "node": node})
	return httpapi.Done(res, nil,
		fmt.Sprintf("the replica of volume %s on %s is being recreated; to follow the progress, "+
			"run %s", v.Name, node, advice.Run("volume status %s", v.Name)))
}

// probeDisk makes a node perform a test write in its volume directory.
func (m *Stores) probeDisk(ctx context.Context, node string) error {
	if node == m.Self().Node {
		return m.volumeDir().TestWrite()
	}
	p, err := m.Peer(node)
	if err != nil {
		return err
	}
	_, err = api.Call(ctx, m.Client(p), routeDiskProbe, api.None{})
	return err
}

var routeDiskProbe = httpapi.NodeRoute[api.None, api.Done]("POST", PathDiskProbe, api.ForMembers)

func (m *Stores) diskProbeHandler(context.Context, api.Principal, api.None) (api.Done, error) {
	if err := m.volumeDir().TestWrite(); err != nil {
		return api.Done{}, api.Errorf(api.CodeRefused, "", "%v", err)
	}
	return api.Done{APIVersion: api.Version, Message: "the disk is writable"}, nil
}

func (m *Stores) volumeDir() volumedir.Dir {
	return volumedir.Dir{Path: m.Config.VolumeDir(), DataDir: m.Config.DataDir}
}

// checkMounted returns an error if the disk of this node's volume directory is not mounted.
func (m *Stores) checkMounted() error {
	err := m.volumeDir().Check()
	if errors.Is(err, volumedir.ErrUnmounted) {
		return err
	}
	return nil
}
