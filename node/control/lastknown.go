package control

import (
	"context"
	"sync"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/access"
)

// A node that starts without quorum applies only its last Raft snapshot, and may have none. The lists of
// nodes and volumes then show a preview of its whole log. Nothing else reads that preview, because the
// end of the log may never have been committed.

// logPreview caches the result of raftlog.Node.Preview.
type logPreview struct {
	mu    sync.Mutex
	last  uint64 // end of the log from which state was built
	state *machines.Cluster
}

// previewFor returns the state that a request should see instead of the node's own state, or nil. stale
// is set if no leader confirms the node's state.
func (m *member) previewFor(ctx context.Context, stale bool) *machines.Cluster {
	caughtUp, last := m.isCaughtUp(), m.raft.Stats().Last
	m.preview.mu.Lock()
	defer m.preview.mu.Unlock()
	if caughtUp || !stale {
		m.preview.state, m.preview.last = nil, 0
		return nil
	}
	if m.preview.last != last {
		var err error
		if m.preview.state, err = m.raft.Preview(); err != nil {
			m.log.Warn("cannot read the last known state from the Raft log", zap.Error(err))
		}
		m.preview.last = last
	}
	// The node's own state may be too old to show that the caller's credential was revoked.
	caller := httpapi.CallerOf(ctx)
	if state := m.preview.state; state != nil && (caller.Local || access.AcceptedIn(state, caller.Certificate, m.d.clock.Wall())) {
		return state
	}
	return nil
}

// lastKnown returns the view for a response that only displays nodes or volumes.
func (m *member) lastKnown(ctx context.Context) status.View {
	p := m.view(ctx)
	if state := m.previewFor(ctx, p.Stale); state != nil {
		readState(&p, state)
	}
	return p
}

// lastKnownStatus returns the status with the objects of lastKnown. It adds no problems for those
// objects, because the advice could be outdated.
func (m *member) lastKnownStatus(ctx context.Context) api.Status {
	s := m.status(ctx)
	if m.previewFor(ctx, s.Stale) != nil {
		if known := status.Of(m.lastKnown(ctx)); known.Stale {
			s.Index, s.Epoch, s.View, s.Format = known.Index, known.Epoch, known.View, known.Format
			s.Nodes, s.Volumes, s.Targets, s.LUNs = known.Nodes, known.Volumes, known.Targets, known.LUNs
		}
	}
	// The missing address is the cause of the other problems. The only voter remains the leader without it.
	if missing := m.addressProblems(); len(missing) > 0 {
		if !s.Stale {
			missing[0].Severity = api.HealthFaulted
		}
		s.Problems = append(missing, s.Problems...)
		s.Health = status.HealthOf(s.Problems)
	}
	return s
}
