package control

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
)

// The features of a member assume at least the format clusterformat.Oldest. This file keeps them from
// acting before that format is active.

var errOldFormat = errors.New("the cluster must be migrated before this version can run in it")

// migrate is the first step of every leader. It returns when the cluster is migrated, or when ctx is
// canceled, so that no leader task runs before. A new cluster has no state to migrate.
func (m *member) migrate(ctx context.Context) {
	for from := m.base.Format(); from < clusterformat.Oldest && !m.identity().Founding; {
		if !m.d.mayMigrate {
			m.refuseOldFormat()
			<-ctx.Done()
			return
		}
		_, err := m.raft.Apply(ctx, settings.Migrate{})
		if err == nil {
			text := fmt.Sprintf("the cluster was migrated from format %d to format %d", from, clusterformat.Oldest)
			m.log.Info(text)
			m.base.Event("upgrade", text, map[string]any{"format": clusterformat.Oldest})
			return
		}
		if m.d.clock.Sleep(ctx, 100*time.Millisecond) != nil {
			return
		}
		m.log.Warn("cannot migrate the cluster yet", zap.Error(err))
	}
}

// awaitFormat delays a leader until it has migrated or founded the cluster. It does not wait on a
// follower.
func (m *member) awaitFormat(ctx context.Context) error {
	for {
		_, _, changed := m.cluster.Changed()
		_, deposed := m.raft.Leadership()
		if m.base.Format() >= clusterformat.Oldest {
			return nil
		}
		if !m.raft.IsLeader() {
			return &raftlog.NotLeaderError{}
		}
		select {
		case <-changed:
		case <-deposed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// refuseOldFormat ends the process of a node that has come into a cluster with an older format without
// passing its gate, for example because its Raft log was lost. At the next start, the node waits there.
func (m *member) refuseOldFormat() {
	select {
	case m.d.fatal <- fmt.Errorf("%w: it has format %d\nnext: start clusterd again, and run clusteradm status",
		errOldFormat, m.base.Format()):
	default:
	}
}
