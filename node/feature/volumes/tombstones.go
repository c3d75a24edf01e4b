package volumes

import (
	"context"
	"encoding/json"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// tombstoneInterval is how often the leader checks for tombstones that wait for a removed node.
const tombstoneInterval = 5 * time.Second

// confirmErasures handles ipc.VolumeTombstones. A node can confirm only its own erasures.
func (m *Recorder) confirmErasures(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var c storage.TombstoneRelease
	if err := json.Unmarshal(q.Body, &c); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	c.Node = from
	res, err := m.Apply(ctx, c)
	return res.Index, err
}

// releaseTombstonesOfRemovedNodes takes the nodes that will never confirm an erasure off the tombstones, with
// one batch for each node. A node that is down or fenced may return, so it stays.
func (m *Deleter) releaseTombstonesOfRemovedNodes(ctx context.Context) {
	tombstones := m.Storage().Gone
	if len(tombstones) == 0 || m.Format() < clusterformat.TombstoneEnd {
		return
	}
	storageNodes := map[string]bool{}
	m.Cluster().Read(func(v machines.View) {
		for name, r := range v.Members.State().Members {
			storageNodes[name] = r.Roles.Storage // a machine with other roles may have taken the name
		}
	})
	batches := map[string]map[string]uint64{}
	for id, g := range tombstones {
		for _, node := range g.Members {
			if storageNodes[node] || len(batches[node]) == storage.MaxTombstoneReleases {
				continue
			}
			if batches[node] == nil {
				batches[node] = map[string]uint64{}
			}
			batches[node][id] = g.Index
		}
	}
	for node, volumes := range batches {
		if _, err := m.Apply(ctx, storage.TombstoneRelease{Node: node, Volumes: volumes}); err != nil && ctx.Err() == nil {
			m.Log.Warn("cannot end the tombstones of a removed node", zap.String("peer", node), zap.Error(err))
		}
	}
}
