package volumes

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/placement"
)

// StartHandover requests that the first of the nodes that can serve the volume becomes its primary,
// and returns that node. It does not wait for the handover. nodes must not be empty.
func (m *Primaries) StartHandover(ctx context.Context, v *storage.Volume, nodes []string) (to string, err error) {
	to, err = m.firstAble(ctx, v, nodes)
	if err != nil {
		return "", err
	}
	return to, m.prefer(ctx, v, to)
}

// firstAble returns the first of the nodes that can take over a volume. Only a shared volume can fail
// that check. nodes must not be empty.
func (m *Primaries) firstAble(ctx context.Context, v *storage.Volume, nodes []string) (string, error) {
	if !v.Reaches() {
		return nodes[0], nil
	}
	if err := m.awaitLockspace(ctx, v, time.Second); err != nil {
		return "", err
	}
	return m.firstWithDisks(ctx, v, nodes, "")
}

// prefer requests the handover of a volume, unless the request for another volume of its group has done so.
func (m *Primaries) prefer(ctx context.Context, v *storage.Volume, to string) error {
	var now storage.Volume
	m.Cluster().Read(func(w machines.View) { now, _ = w.Storage.Volume(v.Config.UUID) })
	if !now.Stay && cmp.Or(now.Config.Preferred, now.Config.Primary) == to {
		return nil
	}
	_, err := m.Apply(ctx, storage.VolumePrefer{UUID: v.Config.UUID, Node: to})
	return err
}

// DrainRequest names the node that is about to stop.
type DrainRequest struct {
	Node string `json:"node"`
}

// Drain hands the volumes that this node serves over to other in-sync members before the node
// stops, so that their initiators see a short pause instead of a failover.
func (m *Primaries) Drain(ctx context.Context) {
	me := m.Self().Node
	serves := false
	m.Cluster().Read(func(v machines.View) {
		for _, x := range v.Storage.State().Volumes {
			serves = serves || x.Config.Primary == me && (len(x.Config.ISR) > 1 || x.Reaches())
		}
	})
	if !serves {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leader.DrainTime)
	defer cancel()
	q := DrainRequest{me}
	p, us := m.Leader()
	var err error
	if us {
		_, err = m.drainNode(ctx, me)
	} else if p.API != "" {
		_, err = api.Call(ctx, m.Client(p), routeDrain, q)
	}
	if err != nil {
		m.Log.Warn("cannot hand over all volumes before the shutdown; the remaining volumes will fail over", zap.Error(err))
	}
}

var routeDrain = httpapi.NodeRoute[DrainRequest, api.Done]("POST", PathDrain, api.ForItself)

// DrainHandler handles a Drain request on the leader.
func (m *Primaries) DrainHandler(ctx context.Context, _ api.Principal, q DrainRequest) (api.Done, error) {
	if err := httpapi.AsItself(ctx, q.Node); err != nil {
		return api.Done{}, err
	}
	return m.drainNode(ctx, q.Node)
}

// drainDestinations returns the nodes that could take v over from node, the best first. It returns nil if
// node does not serve v.
func drainDestinations(paths *placement.Paths, v *storage.Volume, spots []placement.StorageNode, node string) (nodes []string) {
	if v.Config.Primary != node || v.State != storage.Ready {
		return nil
	}
	for _, c := range paths.Destinations(v, spots) {
		if len(c.Unreadable) == 0 {
			nodes = append(nodes, c.Node)
		}
	}
	return nodes
}

// drainNode moves the volumes of a stopping node to the best other nodes. It does so even if a host or a
// volume of a group cannot follow, because the node stops in any case.
func (m *Primaries) drainNode(ctx context.Context, node string) (api.Done, error) {
	m.Lead.Drain(node)
	spots, vols := m.Lead.StorageNodes()
	paths, moved := m.Lead.Paths(), map[string]string{}
	for id, v := range vols {
		nodes := drainDestinations(paths, v, spots, node)
		if len(nodes) == 0 {
			continue
		}
		to, err := m.firstAble(ctx, v, nodes)
		if err != nil {
			m.Log.Warn("cannot hand over a shared volume before its node shuts down", zap.String("volume", v.Name),
				zap.Error(err))
			continue
		}
		if err := m.prefer(ctx, v, to); err != nil {
			return api.Done{}, err
		}
		moved[id] = to
		paths.Assign(v, to)
	}
	for id, to := range moved {
		if !m.catalog.AwaitVolume(ctx, id, func(v *storage.Volume) bool { return v.Config.Primary != node }) {
			return api.Done{}, api.Errorf(api.CodeTimeout, "", "%s did not take over volume %s in time", to, vols[id].Name)
		}
	}
	return api.Done{APIVersion: api.Version, Index: m.Cluster().Index(),
		Message: fmt.Sprintf("handed over %d volumes", len(moved))}, nil
}
