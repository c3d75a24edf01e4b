// Package snapshots implements the API, the leader tasks and the status of volume snapshots and
// rollbacks. The storage workers move the data. Other features use Take, Expire, RemoveTemporary and Find.
package snapshots

import (
	"context"

	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/erasure"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// manager holds the dependencies of the handlers.
type manager struct{ *feature.Deps }

// New returns the feature. The function backingUp returns the UUIDs of the volumes that have an
// unfinished backup, which suspends their quota.
func New(deps feature.Deps, backingUp func() (map[string]bool, error)) feature.Feature {
	m, planner := manager{&deps}, &upkeep{backingUp: backingUp}
	return feature.Feature{
		Routes:   m.routes,
		Problems: problems,
		Tasks:    tasks,
		Erasures: func(p status.View) []erasure.Order { return dueEvictions(&p.NodeInput) },
		LeaderTasks: []leader.Task{
			deps.InfrequentTask("maintain snapshots", func(ctx context.Context) { m.maintain(ctx, planner) }),
		},
		WorkerRequests: map[string]feature.WorkerHandler{
			ipc.SnapshotTaken:  workerHandler(m.recordTaken),
			ipc.SnapshotCopies: workerHandler(m.recordCopies),
			ipc.RollbackEnd:    workerHandler(m.recordRollbackEnd),
		},
	}
}

// fullName returns VOLUME@NAME.
func fullName(v *storage.Volume, s *storage.Snapshot) string { return v.Name + "@" + s.Name }

// event publishes an event whose text follows the name of the snapshot. Sync snapshots are an
// internal step, and cause no events.
func (m manager) event(kind string, v *storage.Volume, s *storage.Snapshot, text string) {
	if s.Purpose != storage.ForSync {
		m.Event(kind, "snapshot "+fullName(v, s)+" "+text, map[string]any{"volume": v.Name, "snapshot": s.Name})
	}
}
