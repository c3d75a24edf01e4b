package snapshots

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// workerHandler returns a handler that decodes the body of a worker's request for record.
func workerHandler[T any](record func(ctx context.Context, from string, c T) (uint64, error)) feature.WorkerHandler {
	return func(ctx context.Context, from string, q ipc.Request) (uint64, error) {
		var c T
		if err := json.Unmarshal(q.Body, &c); err != nil {
			return 0, api.Errorf(api.CodeUsage, "", "decode worker request %s: %v", q.Kind, err)
		}
		return record(ctx, from, c)
	}
}

// volumeOn returns the volume with the given UUID, provided that node has a replica of it.
func (m manager) volumeOn(node, id string) (*storage.Volume, error) {
	v := m.Storage().Volumes[id]
	if v == nil {
		return nil, status.VolumeNotFound(id)
	}
	if !slices.Contains(v.Config.Members(), node) {
		return nil, api.Errorf(api.CodeConflict, "",
			"node %s sent a request for volume %s, but has no replica of that volume", node, v.Name)
	}
	return v, nil
}

func (m manager) recordTaken(ctx context.Context, from string, c storage.SnapshotTaken) (uint64, error) {
	if _, err := m.volumeOn(from, c.UUID); err != nil {
		return 0, err
	}
	return m.endCreation(ctx, c)
}

// groupOf returns the UUIDs of all volumes that a snapshot of v covers.
func groupOf(v *storage.Volume, s *storage.Snapshot) []string {
	if s.Group == nil {
		return []string{v.Config.UUID}
	}
	return s.Group
}

// endCreation records the result of a snapshot, and publishes it for each of its volumes.
func (m manager) endCreation(ctx context.Context, c storage.SnapshotTaken) (uint64, error) {
	first, before := m.lookup(c.UUID, c.ID)
	res, err := m.Apply(ctx, c)
	if err != nil || before == nil || before.State != storage.SnapshotCreating {
		return res.Index, err
	}
	for _, id := range groupOf(first, before) {
		switch v, s := m.lookup(id, c.ID); {
		case s == nil:
		case s.State == storage.SnapshotFailed:
			m.event("snapshot.failed", v, s, "was not taken: "+s.Why)
		default:
			m.event("snapshot.created", v, s, "was taken")
		}
	}
	return res.Index, nil
}

func (m manager) recordCopies(ctx context.Context, from string, c storage.SnapshotCopies) (uint64, error) {
	old, err := m.volumeOn(from, c.UUID)
	if err != nil {
		return 0, err
	}
	c.Node = from
	for i := range c.Found {
		if !slices.Contains(c.Found[i].Group, c.UUID) { // a set-aside replica was adopted under another UUID
			c.Found[i].Group = nil
		}
	}
	res, err := m.Apply(ctx, c)
	v, _ := res.Value.(storage.Volume)
	for i := range v.Snapshots {
		s := &v.Snapshots[i]
		before := old.Snapshot(s.ID)
		switch why, gone := c.Gone[s.ID]; {
		case (before == nil || before.State == storage.SnapshotLost && s.Usable()) &&
			slices.ContainsFunc(c.Found, func(f storage.Snapshot) bool { return f.ID == s.ID }):
			m.event("snapshot.found", &v, s, "was found on "+from)
		case !gone || !before.Usable() || !before.On(from):
		case s.State == storage.SnapshotLost:
			m.event("snapshot.lost", &v, s, "is lost: "+s.Why)
		default:
			m.event("snapshot.copy-lost", &v, s, "is no longer on "+from+": "+why)
		}
	}
	return res.Index, err
}

func (m manager) recordRollbackEnd(ctx context.Context, from string, c storage.RollbackEnd) (uint64, error) {
	v, err := m.volumeOn(from, c.UUID)
	if err != nil {
		return 0, err
	}
	c.Node = from
	res, err := m.Apply(ctx, c)
	if err == nil && v.Rollback != nil && v.Rollback.Undo == c.Undo {
		m.rollbackEvent("snapshot.rolled-back", v, v.Rollback.To, "is complete")
	}
	return res.Index, err
}
