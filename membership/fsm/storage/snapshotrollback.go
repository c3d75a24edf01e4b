package storage

import (
	"maps"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Rollback is a rollback of a volume to one of its snapshots. The record is replaced, never
// modified.
type Rollback struct {
	To uint64 `json:"to"`
	// Undo is the snapshot that is taken before the first write. It also identifies the rollback.
	Undo  uint64    `json:"undo"`
	Began time.Time `json:"began"`
	// Replaces is set if an unfinished rollback preceded this one. The volume's contents are then
	// incomplete, so the rollback continues even if Undo fails.
	Replaces bool `json:"replaces,omitempty"`
	// Paused is set after a restore of the cluster state or a forced quorum. The rollback may have
	// finished in the discarded history, and hosts may have written since. An operator must start
	// it again or abort it.
	Paused bool `json:"paused,omitempty"`

	// Since FormatWithRevisions.

	// Epoch is the volume's epoch before the first write of this rollback, or of one that it replaces.
	Epoch uint64 `json:"epoch,omitempty"`
	// Partial is set, along with Paused, if a promoted replica may have only a part of the rollback.
	Partial bool `json:"partial,omitempty"`
}

// Withheld reports whether hosts must not access the volume because its contents are being
// replaced.
func (v *Volume) Withheld() bool { return v.Rollback != nil || v.Loading != nil }

// RollbackStart withholds a volume from its hosts, and records the rollback and its undo snapshot.
// It replaces an unfinished rollback. If the undo snapshot fails, the rollback ends without having
// written anything. Repeating it with the same Request has no effect. Value: the ID of the undo
// snapshot, a uint64.
type RollbackStart struct {
	Request  string    `json:"request"`
	UUID     string    `json:"uuid"`
	To       uint64    `json:"to"`
	UndoName string    `json:"undo_name"`
	Now      time.Time `json:"now"`
	// Force allows the rollback of a volume that is in use. Since FormatWithUses, its hosts lose the disk.
	Force bool `json:"force,omitempty"`
	// Together rolls back all volumes that the snapshot covers, or none of them. They share one undo
	// snapshot. Since FormatWithGroupRollback.
	Together bool `json:"together,omitempty"`
}

// FormatWithGroupRollback is the first cluster format with RollbackStart.Together.
const FormatWithGroupRollback = 4

// RollbackEnd returns the volume to its hosts. It has no effect unless Undo identifies the current
// rollback. Value: Volume.
type RollbackEnd struct {
	UUID string `json:"uuid"`
	Undo uint64 `json:"undo"`
	// Node is the primary that has written and flushed all blocks in Lineage. It is empty if an
	// operator aborts the rollback and accepts the volume as it is.
	Node    string `json:"node,omitempty"`
	Lineage string `json:"lineage,omitempty"`
}

func (c RollbackStart) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Together {
		return fsm.Storage, kindRollbackStart, 2
	}
	return fsm.Storage, kindRollbackStart, 1
}

func (RollbackEnd) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindRollbackEnd, 1 }

func (c *RollbackStart) undo() *SnapshotCreate {
	return &SnapshotCreate{Request: c.Request, Volumes: []string{c.UUID}, Name: c.UndoName, Purpose: ForRollback, Now: c.Now}
}

// Validate implements fsm.Validator.
func (c *RollbackStart) Validate() error { return c.undo().Validate() }

const opRollBack = "roll back volume"

func (c *RollbackStart) apply(m *Machine, index uint64) (any, error) {
	v, err := m.volume(opRollBack, c.UUID)
	if err != nil {
		return nil, err
	}
	if s := v.findSnapshot(func(s *Snapshot) bool { return s.Request == c.Request }); s != nil {
		if s.Purpose != ForRollback {
			return nil, &fsm.Error{Kind: fsm.KindConflict, Op: opRollBack, Object: v.Name,
				Why: "request ID " + c.Request + " was used before"}
		}
		return s.ID, nil
	}
	undo := c.undo()
	if s := v.Snapshot(c.To); c.Together && s != nil && slices.Contains(s.Group, c.UUID) {
		undo.Volumes = s.Group
	}
	for _, id := range undo.Volumes {
		if err := c.check(m, id, v.Rollback != nil); err != nil {
			return nil, err
		}
	}
	undoID, err := undo.record(m, index)
	if err != nil {
		return nil, err
	}
	for _, id := range undo.Volumes {
		v := m.s.Volumes[id] // record has replaced it
		r := &Rollback{To: c.To, Undo: undoID, Began: c.Now.UTC(), Replaces: v.Rollback != nil}
		switch {
		case m.format() < FormatWithRevisions:
		case r.Replaces && v.Rollback.Epoch != 0:
			r.Epoch = v.Rollback.Epoch
		default:
			r.Epoch = v.Config.Epoch
		}
		v.Rollback, v.LastRollback = r, undoID
		if m.format() >= FormatWithUses && v.Disk != nil {
			m.endGrants(index, v)
		}
	}
	return undoID, nil
}

// endGrants detaches the disk v, and keeps every host that has had it from continuing with its cached
// data (SAFETY §4.8). Disk.Last remains, because it can entitle that host to attach the disk again.
func (m *Machine) endGrants(index uint64, v *Volume) {
	last := v.Disk.Last
	m.detachHostsOf(index, v, func(DiskHost) bool { return true })
	v = m.s.renewVolume(m.s.Volumes[v.Config.UUID])
	v.Disk, v.Changed = v.Disk.clone(), index
	v.Disk.Last, v.Disk.Grant = last, index // no host has this grant
}

// check returns an error if the volume id cannot take part in the rollback. All volumes must agree
// on replaces, so that a failed undo snapshot cancels the rollback of all of them or of none.
func (c *RollbackStart) check(m *Machine, id string, replaces bool) error {
	v, err := m.volume(opRollBack, id)
	switch {
	case err != nil:
		return err
	case v.IsHidden():
		return v.CheckNotHidden(opRollBack)
	case !v.Snapshot(c.To).Usable():
		return &fsm.Error{Kind: fsm.KindNotFound, Op: opRollBack, Object: v.Name,
			Why: "no replica has the snapshot", Next: "run " + advice.Run("snapshot list %s", v.Name)}
	case replaces != (v.Rollback != nil):
		return &fsm.Error{Kind: fsm.KindRefused, Op: opRollBack, Object: v.Name,
			Why:  "only some of the snapshot's volumes have an unfinished rollback; resume or abort those first",
			Next: "run clusteradm task list"}
	case c.Force:
		return nil
	}
	return m.enforce(OpRollBack, v)
}

func (c *RollbackEnd) apply(m *Machine, index uint64) (any, error) {
	v, err := m.volume(opRollBack, c.UUID)
	if err != nil {
		return nil, err
	}
	if v.Rollback == nil || v.Rollback.Undo != c.Undo {
		return v.Clone(), nil
	}
	if c.Node != "" && (c.Node != v.Config.Primary || c.Lineage != v.Config.Lineage) {
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: opRollBack, Object: v.Name,
			Why: "the volume's primary has changed"}
	}
	if c.Node != "" {
		v.notePartialRollbacks()
	}
	v.Rollback, v.Changed = nil, index
	return v.Clone(), nil
}

// notePartialRollbacks records the replicas that fell out of sync during the rollback that is ending.
func (v *Volume) notePartialRollbacks() {
	for _, o := range v.Config.Others {
		if v.Rollback.Epoch == 0 || o.Since <= v.Rollback.Epoch || o.State == core.NewCopy {
			continue
		}
		if v.PartialRollbacks == nil {
			v.PartialRollbacks = map[string]Rollback{}
		}
		v.PartialRollbacks[o.Node] = *v.Rollback
	}
}

// prunePartialRollbacks forgets the replicas that are in sync again, were removed or are being replaced.
func (v *Volume) prunePartialRollbacks() {
	maps.DeleteFunc(v.PartialRollbacks, func(node string, _ Rollback) bool {
		o := v.Config.Other(node)
		return o == nil || o.State == core.NewCopy
	})
	if len(v.PartialRollbacks) == 0 {
		v.PartialRollbacks = nil
	}
}

// withholdPartialRollback keeps hosts away from a volume whose replica may have only a part of the
// rollback r, until an operator resumes or aborts it (SAFETY §9.9).
func (v *Volume) withholdPartialRollback(index uint64, r Rollback) {
	r.Paused, r.Partial, r.Epoch = true, true, v.Config.Epoch
	v.Rollback, v.LastRollback, v.Changed = &r, max(v.LastRollback, r.Undo), index
}

// interruptSnapshotWork prepares a volume in a cluster state that is restored or forced. A snapshot
// that was being created must not be taken now under its old time. If it was completed in the
// discarded history, its replicas report it.
func (v *Volume) interruptSnapshotWork() {
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s Snapshot) bool { return s.State == SnapshotCreating })
	v.pruneSnapshots()
	if v.Rollback != nil {
		paused := *v.Rollback
		paused.Paused = true
		v.Rollback = &paused
	}
}
