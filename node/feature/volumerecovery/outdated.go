package volumerecovery

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// distrustRecords handles a worker's report that its replica is ahead of the record that the worker has. If the
// replica is also ahead of the committed record, the cluster state has gone back in time (SAFETY §6.26).
func (m *Recovery) distrustRecords(ctx context.Context, from string, q ipc.Request) (uint64, error) {
	var b ipc.VolumeRequest
	if err := json.Unmarshal(q.Body, &b); err != nil || b.Config == nil || b.Config.UUID != b.UUID {
		return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: the configuration of the replica is missing", q.Kind)
	}
	if err := m.Current(ctx); err != nil {
		return 0, err
	}
	v := m.Storage().Volumes[b.UUID]
	if v == nil || !v.Shown(from) || !v.IsBehind(b.Config) {
		return m.Cluster().Index(), nil // the worker's state was only late
	}
	if err := m.pauseErasure(ctx); err != nil {
		return 0, err
	}
	res, err := m.Apply(ctx, storage.RecordsOutdated{Stored: *b.Config, Now: m.Clock.Wall().UTC()})
	if changed, _ := httpapi.Value[bool](res, err); changed {
		text := fmt.Sprintf("the cluster state has gone back in time, because the replica of volume %s on %s has epoch %d and its record has %d; "+
			"each volume waits for its newest replica, and automatic erasure is paused", v.Name, from, b.Config.Epoch, v.Config.Epoch)
		m.Log.Warn(text)
		m.Event("cluster.state-outdated", text, map[string]any{"volume": v.Name, "node": from})
	}
	return res.Index, err
}

// pauseErasure begins a new pause of automatic erasure, as a restore does.
func (m *Recovery) pauseErasure(ctx context.Context) error {
	var stored settings.Value
	m.Cluster().Read(func(v machines.View) { stored, _ = v.Settings.Get(erasure.PauseSetting) })
	value, err := json.Marshal(erasure.Pause{Index: m.Cluster().Index(), Since: m.Clock.Wall().UTC(), Restored: true})
	if err == nil {
		_, err = m.Apply(ctx, settings.Set{Key: erasure.PauseSetting, Value: string(value), Version: stored.Version})
	}
	return err
}
