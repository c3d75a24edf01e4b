package storage

import (
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// Clients such as Kubernetes treat a snapshot as independent of its volume, but a snapshot needs the
// volume's replicas. A volume that a tenant deletes is therefore only hidden while it has manual
// snapshots (SAFETY §9.26). It stays in State.Volumes, so that its snapshots can be cloned and removed.

// FormatWithHidden is the first cluster format in which a deletion can hide a volume.
const FormatWithHidden = 4

// IsHidden reports whether the volume was deleted and remains only for its snapshots.
func (v *Volume) IsHidden() bool { return v.DeletedName != "" }

// CheckNotHidden returns an error if the volume is hidden. Such a volume must get no new name, user or
// data, because it is deleted automatically. op names the operation in the error.
func (v *Volume) CheckNotHidden(op string) error {
	if !v.IsHidden() {
		return nil
	}
	return &fsm.Error{Kind: fsm.KindRefused, Op: op, Object: v.Name,
		Why:  "its tenant has deleted the volume, which remains only for its snapshots",
		Next: "run " + advice.Run("volume recover %s --from %s", v.Config.UUID, v.Config.UUID)}
}

// KeepsVolume reports whether the snapshot must outlive a tenant's deletion of its volume.
func (s *Snapshot) KeepsVolume() bool {
	return s.Listed() && s.State != SnapshotLost && s.Purpose == ForUser && s.By == ""
}

// HasKeepingSnapshot reports whether KeepsVolume is true for one of the volume's snapshots.
func (v *Volume) HasKeepingSnapshot() bool { return v.findSnapshot((*Snapshot).KeepsVolume) != nil }

// hide frees the name and the quota of v. Clones may continue to read from its snapshots.
func (m *Machine) hide(index uint64, v *Volume) (any, error) {
	if v.IsHidden() {
		return v.Clone(), nil
	}
	uses := m.Uses(v.Config.UUID).Without(func(u Use) bool { return u.Kind == UsedByClone })
	if err := uses.Permit(OpDelete, v.Name); err != nil {
		return nil, err
	}
	name := v.Owner + ".deleted-" + v.Config.UUID
	if other := m.s.VolumeByName(name); other != nil && other != v {
		return nil, &fsm.Error{Kind: fsm.KindExists, Op: OpDelete.String(), Object: v.Name,
			Why:  "the volume must be hidden under the name " + name + ", which another volume has",
			Next: "run " + advice.Run("volume rename %s NAME", name)}
	}

	// Clear the request ID, so that the request that created this volume may now create another.
	v.DeletedName, v.Request = v.Name, ""
	v.setName(index, name)
	return v.Clone(), nil
}

// unhide is VolumeUndelete for a hidden volume.
func (m *Machine) unhide(index uint64, old *Volume, c *VolumeUndelete) (any, error) {
	if other := m.s.VolumeByName(c.Name); other != nil && other != old {
		return nil, nameTakenSinceDeletion(c)
	}
	if err := m.checkQuota(opUndelete, c.Name, old.Owner, old.requestedSize(), false); err != nil {
		return nil, err
	}
	v := m.s.renewVolume(old)
	v.DeletedName, v.MaybeUndeleted, v.Request = "", false, c.Request
	v.setName(index, c.Name)
	return v.Clone(), nil
}
