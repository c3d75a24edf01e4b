package storage

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm"
)

// After a restore, a forced quorum or an adoption, a replica can know more about its volume than the
// record does. The replica then takes precedence (SAFETY §6.20).

// FormatWithRevisions is the first cluster format that has Volume.Revision, Volume.PartialRollbacks
// and VolumeRebuild.
const FormatWithRevisions = 4

// ReplicaFacts is what the files of a replica state about its volume.
type ReplicaFacts struct {
	// Size is the size in the replica's metadata, in bytes, or 0 if the metadata is unreadable.
	Size int64 `json:"size,omitempty"`
	// Label is nil if the replica has no label, or one of release 0.3.0 or older.
	Label *LabelState `json:"label,omitempty"`
}

// WithoutRollback returns f without the replica's unfinished rollback. That rollback matters only if
// the replica is chosen to serve the volume.
func (f ReplicaFacts) WithoutRollback() ReplicaFacts {
	if f.Label != nil {
		label := *f.Label
		label.Rollback, f.Label = nil, &label
	}
	return f
}

// OlderThan reports whether VolumeRebuild would change the record for these facts.
func (v *Volume) OlderThan(f ReplicaFacts) bool {
	l := f.Label
	return f.Size > v.requestedSize() || l != nil &&
		(l.Revision > v.Revision || v.missesRollback(l) || v.Disk != nil && slices.ContainsFunc(v.Disk.Hosts, l.supersedes))
}

// missesRollback reports whether the record must be told of the rollback in the label. An unproven
// record does not show which replicas have completed the rollbacks that it knows.
func (v *Volume) missesRollback(l *LabelState) bool {
	return l.Rollback != nil && v.Rollback == nil && (l.Rollback.Undo > v.LastRollback || v.Unproven())
}

// supersedes reports whether the host h has lost the disk, which was attached again afterward.
func (l *LabelState) supersedes(h DiskHost) bool {
	return !h.Member && h.Since < l.Attached && !slices.Contains(l.Hosts, h.Name)
}

// VolumeRebuild updates a record with those facts of a replica that are newer. It grows the volume,
// replaces its settings, adds holds, detaches former hosts and withholds a partly rolled back volume.
// It also repeats a VolumeReplace that the record has missed. The tenant's quota does not limit the growth,
// because the data exists. Repeating the command has no effect. Value: Volume.
type VolumeRebuild struct {
	UUID  string       `json:"uuid"`
	Facts ReplicaFacts `json:"facts"`
}

// FSMKind implements fsm.Command.
func (c VolumeRebuild) FSMKind() (fsm.ID, uint16, uint32) {
	if c.Facts.Label == nil {
		return fsm.Storage, kindVolumeRebuild, 1
	}
	return fsm.Storage, kindVolumeRebuild, settingsVersion(c.Facts.Label.Settings.Format())
}

// Validate implements fsm.Validator.
func (c *VolumeRebuild) Validate() error {
	if c.Facts.Label == nil {
		return nil
	}
	return c.Facts.Label.Settings.Validate()
}

func (c *VolumeRebuild) apply(m *Machine, index uint64) (any, error) {
	const op = "rebuild the record of volume"
	v, err := m.volume(op, c.UUID)
	switch size := c.Facts.Size; {
	case err != nil:
		return nil, err
	case v.State != Ready:
		return nil, &fsm.Error{Kind: fsm.KindConflict, Op: op, Object: v.Name, Why: "the volume is " + string(v.State)}
	case size%int64(v.Config.BlockSize) != 0 || v.IsView() && size > v.Config.Size:
		return nil, &fsm.Error{Kind: fsm.KindInvalid, Op: op, Object: v.Name,
			Why: fmt.Sprintf("the volume cannot have its replica's size of %d bytes", size)}
	case size > v.requestedSize():
		next := v.Config.Clone()
		next.Want = size
		v.changeTo(index, fmt.Sprintf("rebuilt@%d", index), next)
	}
	if l := c.Facts.Label; l != nil {
		if v.missesReplacement(l) && l.Replaced.validate() == nil {
			v = m.repeatReplacement(index, v, *l.Replaced)
		}
		v.takeSettings(index, l)
		if v.missesRollback(l) {
			v.withholdPartialRollback(index, *l.Rollback)
		}
		if v.Disk != nil && slices.ContainsFunc(v.Disk.Hosts, l.supersedes) {
			m.detachHostsOf(index, v, l.supersedes)
		}
	}
	return m.s.Volumes[c.UUID].Clone(), nil
}

// takeSettings stores the settings and the holds of a label, if they are newer. It releases no hold.
// A snapshot that the record does not list brings its own hold (see SnapshotCopies.Found).
func (v *Volume) takeSettings(index uint64, l *LabelState) {
	if l.Revision <= v.Revision {
		return
	}
	v.Revision, v.Changed = l.Revision, index
	if l.Replaced == nil || v.Replaced != nil { // otherwise the settings have passed on only in a discarded history
		v.setSettings(index, l.Settings)
	}
	for _, id := range l.Holds {
		if s := v.Snapshot(id); s != nil && s.Listed() {
			s.Held = true
		}
	}
}
