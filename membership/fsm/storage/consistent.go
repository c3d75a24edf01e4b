package storage

import "github.com/blockhouse-san/blockhouse/membership/fsm"

// SnapshotConfirm sets Snapshot.Consistent on all of the volumes, or on none. Value: nil.
type SnapshotConfirm struct {
	Volumes []string `json:"volumes"` // UUIDs
	ID      uint64   `json:"id"`
}

func (SnapshotConfirm) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindSnapshotConfirm, 1 }

func (c *SnapshotConfirm) apply(m *Machine, index uint64) (any, error) {
	for _, id := range c.Volumes {
		if !m.s.SnapshotOf(&Origin{Volume: id, Snapshot: c.ID}).Usable() {
			return nil, &fsm.Error{Kind: fsm.KindNotFound, Op: "confirm a snapshot of volume", Object: id,
				Why: "the snapshot no longer exists", Next: "run clusteradm snapshot list"}
		}
	}
	for _, id := range c.Volumes {
		v := m.s.renewVolume(m.s.Volumes[id])
		v.Snapshot(c.ID).Consistent, v.Changed = true, index
	}
	return nil, nil
}
