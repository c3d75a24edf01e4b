package volumes

import (
	"context"
	"encoding/json"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// recordAges stores in the cluster state the data generations of the in-sync replicas of the
// volumes that a node serves.
func (m *Recorder) recordAges(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var b ipc.AgesRequest
	if err := json.Unmarshal(q.Body, &b); err != nil {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
	}
	if len(b.Volumes) == 0 {
		return m.Cluster().Index(), nil
	}
	res, err := m.Apply(ctx, storage.VolumeAges{Node: from, Volumes: b.Volumes})
	return res.Index, err
}
