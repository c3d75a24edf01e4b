package leader

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
)

// ErasurePauseIn returns the pause of automatic erasure, or nil.
func ErasurePauseIn(v machines.View) *erasure.Pause {
	stored, _ := v.Settings.Get(erasure.PauseSetting)
	return erasure.ParsePause(stored.Value)
}

// ErasureGate returns the gate for the current state. It is much cheaper than a whole view.
func (ld *Leader) ErasureGate() erasure.Gate {
	var p *status.ErasureInput
	leases := ld.Table.Leases()
	ld.Cluster().Read(func(v machines.View) {
		p = status.NewErasureInput(NodeInputIn(v, leases), policy.DifferencesIn(v), policy.UnverifiedIn(v), ErasurePauseIn(v))
	})
	return status.ErasureGate(p)
}

// ApproveMoves exempts the old replicas of moves that a user has just ordered from the pause of
// automatic erasure. It does nothing if there is no pause.
func ApproveMoves(ctx context.Context, h localnode.Host, moves ...api.Move) error {
	for {
		var stored settings.Value
		h.Cluster().Read(func(v machines.View) { stored, _ = v.Settings.Get(erasure.PauseSetting) })
		pause := erasure.ParsePause(stored.Value)
		if pause == nil {
			return nil
		}
		before := len(pause.Approved)
		for _, m := range moves {
			if m.Kind == api.MoveReplica && m.From != "" {
				pause.Approve(m.UUID, m.From)
			}
		}
		value, err := json.Marshal(pause)
		if err != nil || len(pause.Approved) == before {
			return err
		}
		_, err = h.Apply(ctx, settings.Set{Key: erasure.PauseSetting, Value: string(value), Version: stored.Version})
		if !errors.Is(err, fsm.ErrConflict) || ctx.Err() != nil {
			return err
		}
	}
}
