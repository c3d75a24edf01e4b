package volumerecovery

import (
	"context"
	"fmt"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// returnTime is how long the replicas wait for a node after its reset was confirmed. A node that has just booted
// confirms the reset itself, and may have more of the unflushed writes.
const returnTime = 3 * time.Second

// continueAfterPowerCut is a leader task. It lets the replicas that have returned from a power cut continue without
// those whose nodes have stayed off (SAFETY §1.20).
func (m *Recovery) continueAfterPowerCut(ctx context.Context) {
	p, now, waiting := m.catalog.ReplicaInput(), m.Clock.Now(), map[string]env.Boot{}
	defer func() { m.waitingSince = waiting }()
	for id, v := range p.Storage.Volumes {
		if v.State != storage.Ready || len(v.Config.ISR) < 2 {
			continue
		}
		a := p.Assess(v)
		next, possible := a.AfterPowerCut()
		if !possible {
			continue
		}
		since, seen := m.waitingSince[id]
		if !seen {
			since = now
		}
		waiting[id] = since
		if now.Sub(since) < returnTime {
			continue
		}
		if _, err := m.shrinkInSyncSet(ctx, v, next); err != nil {
			m.Log.Warn("cannot continue a volume after a power cut", zap.String("volume", v.Name), zap.Error(err))
			continue
		}
		m.Event("volume.continued", fmt.Sprintf("volume %s continues on %s after a power cut, because %s was confirmed to be off",
			v.Name, strings.Join(next.ISR, " and "), strings.Join(a.States().Dead, " and ")), map[string]any{"volume": v.Name, "isr": next.ISR})
	}
}
