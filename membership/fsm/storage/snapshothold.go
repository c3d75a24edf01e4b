package storage

import (
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// FormatWithHolds is the first cluster format in which a snapshot can be held.
const FormatWithHolds = 4

// Protected reports whether a hold forbids the eviction and the removal of the snapshot, and the
// deletion of its volume. A hold has no effect once the snapshot is lost.
func (s *Snapshot) Protected() bool { return s.Held && s.State == SnapshotReady }

// HeldSnapshot returns the oldest protected snapshot of the volume, or nil.
func (v *Volume) HeldSnapshot() *Snapshot { return v.findSnapshot((*Snapshot).Protected) }

func heldError(op string, v *Volume, s *Snapshot) error {
	return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name, Why: "an administrator holds snapshot " + s.Name,
		Next: "run " + advice.Run("snapshot release %s %s", v.Name, s.Name)}
}

// SnapshotHold sets Snapshot.Held on one volume. Value: nil.
type SnapshotHold struct {
	UUID string `json:"uuid"`
	ID   uint64 `json:"id"`
	Held bool   `json:"held"`
}

// FSMKind implements fsm.Command.
func (SnapshotHold) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindSnapshotHold, 1 }

func (c *SnapshotHold) apply(m *Machine, index uint64) (any, error) {
	const op = "change the hold on a snapshot of volume"
	v, err := m.volume(op, c.UUID)
	if err != nil {
		return nil, err
	}
	refuse := func(kind fsm.ErrKind, why string) (any, error) {
		return nil, &fsm.Error{Kind: kind, Op: op, Object: v.Name, Why: why,
			Next: "run " + advice.Run("snapshot list %s", v.Name)}
	}
	s := v.Snapshot(c.ID)
	switch {
	case s == nil || !s.Listed():
		return refuse(fsm.KindNotFound, "the snapshot no longer exists")
	case !c.Held:
	case v.State != Ready:
		return refuse(fsm.KindRefused, "the volume is "+string(v.State))
	case !s.Usable():
		return refuse(fsm.KindRefused, "snapshot "+s.Name+" is "+string(s.State))
	case s.Purpose != ForUser && s.Purpose != ForSchedule && s.Purpose != ForRollback:
		return refuse(fsm.KindRefused, "snapshot "+s.Name+" is temporary, because its purpose is "+string(s.Purpose))
	}
	s.Held = c.Held
	m.revise(index, v)
	return nil, nil
}
