package verification

import (
	"context"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// loserTimeout is how long the loser of a dispute may take to leave its volume.
const loserTimeout = 20 * time.Second

// setLosersAside sets all in-sync replicas but the one on winner aside, if the replicas or their
// snapshots are known to differ. It returns the current record and the nodes of those replicas.
func (m *Verifier) setLosersAside(ctx context.Context, v *storage.Volume, winner string,
	force bool) (*storage.Volume, []string, error) {
	id, show := v.Config.UUID, advice.Run("volume status %s", v.Name)
	if !m.Lead.ErasureGate().Differ(v) {
		return v, nil, nil
	}
	if v.Config.MinInSync > 1 {
		return nil, nil, api.Errorf(api.CodeRefused, storage.LowerMinimumCommand(v.Name, 1),
			"cannot set the other replicas of volume %s aside: it requires %d in-sync replicas, so writes would wait "+
				"for a full resync; lower the minimum until that resync is complete", v.Name, v.Config.MinInSync)
	}
	if m.passOf(v, true).State == "running" {
		return nil, nil, api.Errorf(api.CodeConflict, show, "a replica comparison of volume %s is already running", v.Name)
	}
	if err := m.primaries.HandOverToWinner(ctx, v, winner, force); err != nil {
		return nil, nil, err
	}
	losers := slices.DeleteFunc(slices.Clone(v.Config.ISR), func(n string) bool { return n == winner })
	ctx, cancel := context.WithTimeout(ctx, loserTimeout)
	defer cancel()
	for _, node := range losers {
		before, err := m.stores.RequestSetAside(ctx, node, ipc.SetAsideBegin, id)
		if err != nil {
			return nil, nil, err
		}
		isNew := func(s ipc.SetAside) bool {
			return s.Volume == id && !slices.ContainsFunc(before, func(b ipc.SetAside) bool { return b.ID == s.ID })
		}
		for now := before; !slices.ContainsFunc(now, isNew); now, _ = m.stores.RequestSetAside(ctx, node, ipc.SetAsideList, "") {
			if m.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
				return nil, nil, api.Errorf(api.CodeTimeout, show,
					"node %s did not set its replica of volume %s aside in time, and that replica was not overwritten", node, v.Name)
			}
		}
	}
	now := m.Storage().Volumes[id]
	if now == nil {
		return nil, nil, status.VolumeNotFound(v.Name)
	}
	return now, losers, nil
}
