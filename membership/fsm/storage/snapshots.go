package storage

import (
	"maps"
	"slices"
	"time"
)

// FormatWithSnapshots is the first cluster format in which volumes have snapshots.
const FormatWithSnapshots = 3

// Limits of snapshots.
const (
	// MaxSnapshots is the number of snapshots that a volume may have.
	MaxSnapshots = 256
	// MaxSnapshotGroup is the number of volumes that one snapshot may cover.
	MaxSnapshotGroup = 32
	// NoSnapshotQuota is the value of Volume.SnapshotQuota that sets no limit.
	NoSnapshotQuota = -1
)

// SnapshotState is the lifecycle state of a snapshot.
type SnapshotState string

// The states of a snapshot.
const (
	SnapshotCreating SnapshotState = "creating" // the primary has not reported the result yet
	SnapshotReady    SnapshotState = "ready"    // at least one replica has it
	SnapshotFailed   SnapshotState = "failed"   // it was never taken; the leader removes the record
	SnapshotLost     SnapshotState = "lost"     // no replica has it any longer
)

// SnapshotPurpose is the reason why a snapshot was taken.
type SnapshotPurpose string

// The purposes of a snapshot.
const (
	ForUser     SnapshotPurpose = "manual"
	ForSchedule SnapshotPurpose = "schedule"
	ForRollback SnapshotPurpose = "rollback" // the state before a rollback
	ForBackup   SnapshotPurpose = "backup"   // the base of the next incremental backup
	ForCopy     SnapshotPurpose = "copy"     // the temporary source of a clone or an export
	ForSync     SnapshotPurpose = "sync"     // see Volume.NeedsSyncSnapshot
)

// Automatic reports whether snapshots of this purpose are evicted before all others.
func (p SnapshotPurpose) Automatic() bool { return p == ForSchedule || p == ForSync }

// Snapshot is the record of a snapshot of one volume.
type Snapshot struct {
	// ID is the time of the request in nanoseconds, raised above every earlier ID of the volume. It
	// is therefore not reused after a restore of the cluster state.
	ID      uint64          `json:"id"`
	Name    string          `json:"name"`
	State   SnapshotState   `json:"state"`
	Purpose SnapshotPurpose `json:"purpose"`
	// By names the schedule, service or backup destination that the snapshot belongs to.
	By      string            `json:"by,omitempty"`
	Labels  map[string]string `json:"labels,omitempty"`
	Created time.Time         `json:"created"`
	Request string            `json:"request,omitempty"`
	// Size is the size that the volume had, in bytes.
	Size int64 `json:"size"`
	// Group lists the UUIDs of all volumes that the snapshot covers, if there are several. The
	// primary of the first volume coordinates the others.
	Group []string `json:"group,omitempty"`
	// Hold is how long the primary held writes to take the snapshot.
	Hold time.Duration `json:"hold,omitempty"`
	// Nodes lists the replicas that have the snapshot, sorted.
	Nodes []string `json:"nodes,omitempty"`
	// Lost maps each replica that has given the snapshot up to the reason.
	Lost map[string]string `json:"lost,omitempty"`
	// Why explains the states SnapshotFailed and SnapshotLost.
	Why string `json:"why,omitempty"`
	// Removed hides the snapshot and frees its name. The replicas delete it once it is not pinned,
	// and the record disappears when all of them have reported that.
	Removed bool `json:"removed,omitempty"`
	// Consistent is set if the volume's filesystems were frozen while the snapshot was taken. For a
	// service, its databases were also locked.
	Consistent bool `json:"consistent,omitempty"`
	// Held is set by an administrator's hold (see Protected). Since FormatWithHolds.
	Held bool `json:"held,omitempty"`
}

// Origin is the snapshot from which a clone reads the blocks that it has not copied yet.
type Origin struct {
	Volume   string `json:"volume"` // UUID
	Snapshot uint64 `json:"snapshot"`
	// ReadOnly marks a volume that only presents the snapshot and never becomes independent.
	ReadOnly bool `json:"read_only,omitempty"`
}

// On reports whether the replica on node has the snapshot.
func (s *Snapshot) On(node string) bool { return slices.Contains(s.Nodes, node) }

// Usable reports whether a new clone, rollback or backup may use the snapshot, which may be nil.
func (s *Snapshot) Usable() bool { return s != nil && s.State == SnapshotReady && !s.Removed }

// cloneSnapshots copies the list. Labels and Group are shared, because they are never modified.
func cloneSnapshots(list []Snapshot) []Snapshot {
	list = slices.Clone(list)
	for i := range list {
		list[i].Nodes, list[i].Lost = slices.Clone(list[i].Nodes), maps.Clone(list[i].Lost)
	}
	return list
}

func (v *Volume) findSnapshot(match func(*Snapshot) bool) *Snapshot {
	for i := range v.Snapshots {
		if match(&v.Snapshots[i]) {
			return &v.Snapshots[i]
		}
	}
	return nil
}

// Snapshot returns the snapshot with the given ID, even if it is removed, or nil.
func (v *Volume) Snapshot(id uint64) *Snapshot {
	return v.findSnapshot(func(s *Snapshot) bool { return s.ID == id })
}

// SnapshotNamed returns the snapshot with the given name, or nil. Removed and failed snapshots have
// no name.
func (v *Volume) SnapshotNamed(name string) *Snapshot {
	return v.findSnapshot(func(s *Snapshot) bool { return s.Name == name && s.Listed() })
}

// Listed reports whether the snapshot has neither been removed nor failed.
func (s *Snapshot) Listed() bool { return !s.Removed && s.State != SnapshotFailed }

// CreatingSnapshot returns the snapshot that is being taken, or nil. There is at most one.
func (v *Volume) CreatingSnapshot() *Snapshot {
	return v.findSnapshot(func(s *Snapshot) bool { return s.State == SnapshotCreating })
}

// SnapshotLimit returns the bytes that the snapshots may use on each replica, or NoSnapshotQuota.
// There is no limit by default. The leader enforces it with SnapshotRemove.
func (v *Volume) SnapshotLimit() int64 {
	if v.SnapshotQuota != 0 {
		return v.SnapshotQuota
	}
	return NoSnapshotQuota
}

// SnapshotRef identifies a snapshot in the cluster.
type SnapshotRef struct {
	Volume string // UUID
	ID     uint64
}

// Pins is the set of snapshots on which the contents of a volume depend. The value is false if only
// read-only views use the snapshot.
type Pins map[SnapshotRef]bool

// Pins returns the origins of all clones and the targets of all rollbacks. The origin of a deleted
// clone counts only for Keeps, so it outlasts its removal, but has no protection from eviction.
func (s *State) Pins() Pins {
	pins := Pins{}
	for _, v := range s.Deleted {
		if o := v.Origin; o != nil && v.Kept.NeedsOrigin {
			pins[forDeletedClone(o.Volume, o.Snapshot)] = true
		}
	}
	for id, v := range s.Volumes {
		if o := v.Origin; o != nil {
			ref := SnapshotRef{o.Volume, o.Snapshot}
			pins[ref] = pins[ref] || !o.ReadOnly
		}
		if r := v.Rollback; r != nil {
			pins[SnapshotRef{id, r.To}] = true
		}
	}
	return pins
}

// forDeletedClone returns the key under which Pins lists the origin of a deleted clone.
func forDeletedClone(volume string, id uint64) SnapshotRef {
	return SnapshotRef{"deleted/" + volume, id}
}

// Has reports whether the snapshot id of v is pinned.
func (p Pins) Has(v *Volume, id uint64) bool {
	_, pinned := p[SnapshotRef{v.Config.UUID, id}]
	return pinned
}

// Essential reports whether an unfinished clone or rollback needs the snapshot id of v, so that even
// a full disk must not evict it.
func (p Pins) Essential(v *Volume, id uint64) bool { return p[SnapshotRef{v.Config.UUID, id}] }

// Keeps reports whether the replicas of v must keep the snapshot s.
func (p Pins) Keeps(v *Volume, s *Snapshot) bool {
	return s.State == SnapshotCreating ||
		s.State == SnapshotReady && (!s.Removed || p.Has(v, s.ID) || p[forDeletedClone(v.Config.UUID, s.ID)])
}

// MissingSnapshot returns the newest snapshot that the replica on node should copy from another
// replica, or nil. A copy transfers the difference to base, which is the next newer snapshot that
// both replicas have. base is nil if there is none. Snapshots for which skip returns true are
// left out.
func (v *Volume) MissingSnapshot(node string, pins Pins, skip func(*Snapshot) bool) (missing, base *Snapshot) {
	for i := len(v.Snapshots) - 1; i >= 0; i-- {
		s := &v.Snapshots[i]
		if s.State != SnapshotReady || !pins.Keeps(v, s) || s.Purpose == ForSync || s.On(node) || skip != nil && skip(s) {
			continue
		}
		return s, v.findSnapshot(func(b *Snapshot) bool {
			return b.ID > s.ID && pins.Keeps(v, b) && b.On(node) && slices.ContainsFunc(s.Nodes, b.On)
		})
	}
	return nil, nil
}

// NeedsSyncSnapshot reports what the leader must do so that the in-sync replicas can copy the
// snapshots that they are missing. It takes a snapshot with the purpose ForSync if take is set, and
// removes each such snapshot whose ID is not in keep.
func (v *Volume) NeedsSyncSnapshot(pins Pins) (take bool, keep []uint64) {
	unreachable := func(s *Snapshot) bool { return !slices.ContainsFunc(s.Nodes, v.Config.InSync) }
	for _, node := range v.Config.ISR {
		switch missing, base := v.MissingSnapshot(node, pins, unreachable); {
		case base != nil:
			keep = append(keep, base.ID)
		case missing != nil:
			take = true
		}
	}
	return take, keep
}
