package storage

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Source is the snapshot from which a volume was created. Unlike Volume.Origin, it pins nothing and
// stays in the record permanently.
type Source struct {
	Origin
	// Size is the size of the snapshot in bytes.
	Size int64 `json:"size"`
	// VolumeName and SnapshotName are the names at the time of the creation. SnapshotName is empty
	// for a temporary snapshot.
	VolumeName   string `json:"volume_name"`
	SnapshotName string `json:"snapshot_name,omitempty"`
}

// CloneFilled reports that the replica on Node no longer reads from the volume's origin. The last
// such report clears Volume.Origin. It may be repeated. Value: nil.
type CloneFilled struct {
	UUID string `json:"uuid"`
	Node string `json:"node"`
}

func (CloneFilled) FSMKind() (fsm.ID, uint16, uint32) { return fsm.Storage, kindCloneFilled, 1 }

func (c *CloneFilled) apply(m *Machine, index uint64) (any, error) {
	v, err := m.volume("record the progress of clone", c.UUID)
	if err == nil && v.IsFilling(c.Node) {
		v.Changed = index
		v.keepFilling(func(node string) bool { return node != c.Node })
	}
	return nil, err
}

// IsView reports whether the volume presents a snapshot read-only.
func (v *Volume) IsView() bool { return v.Source != nil && v.Source.ReadOnly }

// Provisioned returns the number of bytes that hosts may store in a replica. A view stores nothing.
func (v *Volume) Provisioned() int64 {
	if v.IsView() {
		return 0
	}
	return max(v.Config.Size, v.Config.Want)
}

// IsFilling reports whether the replica on node may not have copied all of the origin yet.
func (v *Volume) IsFilling(node string) bool { return slices.Contains(v.Filling, node) }

// HasFilledReplica reports whether an in-sync replica has all data of the volume.
func (v *Volume) HasFilledReplica() bool {
	return !v.IsView() && slices.ContainsFunc(v.Config.ISR, func(node string) bool { return !v.IsFilling(node) })
}

// startFrom makes a new record depend on a source, which may be nil. A replica that joins later gets
// all data through its resync, so it never needs the source.
func (v *Volume) startFrom(source *Source) {
	if source == nil {
		return
	}
	origin := source.Origin
	v.Source, v.Origin = source, &origin
	if !source.ReadOnly {
		v.Filling = slices.Clone(v.Config.ISR)
	}
}

// keepFilling drops the other nodes from Filling, and releases the origin with the last of them
// (SAFETY §9.15).
func (v *Volume) keepFilling(keep func(node string) bool) {
	if len(v.Filling) == 0 {
		return
	}
	v.Filling = slices.DeleteFunc(slices.Clone(v.Filling), func(node string) bool { return !keep(node) })
	if len(v.Filling) == 0 {
		v.Filling, v.Origin = nil, nil
	}
}

// SnapshotOf returns the snapshot that an origin refers to, or nil if no replica has it.
func (s *State) SnapshotOf(o *Origin) *Snapshot {
	if v := s.Volumes[o.Volume]; v != nil && v.State == Ready {
		if x := v.Snapshot(o.Snapshot); x != nil && x.State == SnapshotReady {
			return x
		}
	}
	return nil
}

// checkSource returns an error if a new volume cannot be created from its source.
func (s *State) checkSource(n *NewVolume) error {
	if n.Source == nil {
		return nil
	}
	refuse := func(kind fsm.ErrKind, why string) error {
		return &fsm.Error{Kind: kind, Op: "create volume", Object: n.Name, Why: why,
			Next: "run " + advice.Run("snapshot list %s", n.Source.VolumeName)}
	}
	switch from, x := s.Volumes[n.Source.Volume], s.SnapshotOf(&n.Source.Origin); {
	case !x.Usable():
		return refuse(fsm.KindNotFound, "the source snapshot no longer exists")
	case n.Source.Size != x.Size, n.Config.Size < x.Size, n.Source.ReadOnly && n.Config.Size != x.Size:
		return refuse(fsm.KindInvalid, fmt.Sprintf("invalid size %d: the snapshot has %d bytes", n.Config.Size, x.Size))
	case n.Config.BlockSize != from.Config.BlockSize, from.Encrypted && !n.Encrypted:
		return refuse(fsm.KindInvalid, "a clone must keep the block size and the encryption of its source")
	case n.Store != "" || n.Loading != nil:
		return refuse(fsm.KindInvalid, "a clone cannot use an existing backing store, an image or a backup")
	}
	return nil
}

// CheckOriginKept returns an error if a deleted volume cannot be undeleted, because a part of its
// data was in a snapshot that is gone. The replicas may be erasing a removed snapshot at any time.
func (s *State) CheckOriginKept(v *Volume) error {
	if v.Origin == nil || v.HasFilledReplica() {
		return nil
	}
	if x := s.SnapshotOf(v.Origin); x != nil && s.Pins().Keeps(s.Volumes[v.Origin.Volume], x) {
		return nil
	}
	err := &fsm.Error{Kind: fsm.KindRefused, Op: "undelete volume", Object: v.Name,
		Why: "the volume was still reading from a snapshot that no longer exists"}
	if from := s.Deleted[v.Origin.Volume]; from != nil {
		if x := from.Snapshot(v.Origin.Snapshot); x != nil && s.Pins().Keeps(from, x) {
			err.Why = "the volume reads from a snapshot of the deleted volume " + from.Name
			err.Next = "run " + advice.Run("volume recover %s --from %s", from.Config.UUID, from.Config.UUID) + " first"
		}
	}
	return err
}
